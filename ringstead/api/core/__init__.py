"""What all APIs share: routes and their rules, requests, errors, lists, and the server."""
