# A load balancer with every kind of part. The certificate `www` exists. A second `stage` changes things in place.
terraform {
  required_providers {
    openstack = { source = "terraform-provider-openstack/openstack" }
  }
}

variable "stage" { default = 1 }

locals {
  name  = "shop-${var.stage}"
  first = var.stage == 1
}

resource "openstack_networking_network_v2" "shop" { name = "shop" }
resource "openstack_networking_secgroup_v2" "shop" { name = "shop" }

resource "openstack_networking_subnet_v2" "shop" {
  network_id = openstack_networking_network_v2.shop.id
  cidr       = "10.20.0.0/24"
}

resource "openstack_lb_loadbalancer_v2" "shop" {
  name               = local.name
  vip_subnet_id      = openstack_networking_subnet_v2.shop.id
  security_group_ids = [openstack_networking_secgroup_v2.shop.id]
  tags               = [local.name]
}

resource "openstack_lb_listener_v2" "tls" {
  name                      = local.name
  loadbalancer_id           = openstack_lb_loadbalancer_v2.shop.id
  protocol                  = "TERMINATED_HTTPS"
  protocol_port             = 443
  default_tls_container_ref = "www"
  connection_limit          = 100 * var.stage
  allowed_cidrs             = local.first ? ["192.0.2.0/24", "10.0.0.0/8"] : []
  insert_headers            = local.first ? { X-Forwarded-For = "true" } : {}
}

resource "openstack_lb_pool_v2" "web" {
  listener_id = openstack_lb_listener_v2.tls.id
  protocol    = "HTTP"
  lb_method   = local.first ? "ROUND_ROBIN" : "LEAST_CONNECTIONS"
  dynamic "persistence" {
    for_each = local.first ? ["session"] : []
    content {
      type        = "APP_COOKIE"
      cookie_name = persistence.value
    }
  }
}

resource "openstack_lb_members_v2" "web" {
  pool_id = openstack_lb_pool_v2.web.id
  dynamic "member" {
    for_each = [50 + var.stage, 51 + var.stage]
    content {
      address       = "10.20.0.${member.value}"
      protocol_port = 80
    }
  }
}

resource "openstack_lb_monitor_v2" "web" {
  pool_id     = openstack_lb_pool_v2.web.id
  type        = "HTTP"
  url_path    = "/${local.name}"
  delay       = 5
  timeout     = 3
  max_retries = var.stage
}

resource "openstack_lb_pool_v2" "dns" {
  loadbalancer_id = openstack_lb_loadbalancer_v2.shop.id
  protocol        = "UDP"
  lb_method       = "SOURCE_IP_PORT"
}

resource "openstack_lb_listener_v2" "dns" {
  loadbalancer_id = openstack_lb_loadbalancer_v2.shop.id
  default_pool_id = openstack_lb_pool_v2.dns.id
  protocol        = "UDP"
  protocol_port   = 53
}

resource "openstack_lb_member_v2" "dns" {
  pool_id       = openstack_lb_pool_v2.dns.id
  subnet_id     = openstack_networking_subnet_v2.shop.id
  address       = "10.20.0.60"
  protocol_port = 53
  weight        = var.stage
}

resource "openstack_lb_monitor_v2" "dns" {
  pool_id     = openstack_lb_pool_v2.dns.id
  type        = "UDP-CONNECT"
  delay       = 5 * var.stage
  timeout     = 3
  max_retries = 1
}
