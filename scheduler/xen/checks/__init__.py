"""The Xen driver's part of `ringstead pool check`: `scheduler.drivers.checks.CheckVerbs` over XenAPI."""
