# What a member of a project builds. The provider reads the OS_* variables. A second `stage` changes things in place.
terraform {
  required_providers {
    openstack = { source = "terraform-provider-openstack/openstack" }
  }
}

variable "stage" { default = 1 }

locals { name = "shop-${var.stage}" }

data "openstack_networking_network_v2" "public" { external = true }
data "openstack_networking_secgroup_v2" "default" { name = "default" }

resource "openstack_images_image_v2" "shop" {
  name             = local.name
  local_file_path  = "disk.raw"
  container_format = "bare"
  disk_format      = "raw"
  min_ram_mb       = 64 * var.stage
  tags             = [local.name]
  properties       = { (local.name) = "yes" }
}

resource "openstack_networking_network_v2" "shop" {
  name        = "shop" # the provider finds the cards of an instance by this name, so it stays
  description = local.name
  tags        = [local.name]
}

resource "openstack_networking_subnet_v2" "shop" {
  network_id      = openstack_networking_network_v2.shop.id
  cidr            = "10.20.0.0/24"
  dns_nameservers = ["192.0.2.${var.stage}"]
  allocation_pool {
    start = "10.20.0.10"
    end   = "10.20.0.${100 * var.stage}"
  }
}

resource "openstack_networking_router_v2" "shop" {
  name                = local.name
  external_network_id = data.openstack_networking_network_v2.public.id
}

resource "openstack_networking_router_interface_v2" "shop" {
  router_id = openstack_networking_router_v2.shop.id
  subnet_id = openstack_networking_subnet_v2.shop.id
}

resource "openstack_networking_secgroup_v2" "shop" { name = local.name }

resource "openstack_networking_secgroup_rule_v2" "web" {
  count             = var.stage
  security_group_id = openstack_networking_secgroup_v2.shop.id
  description       = "web"
  direction         = "ingress"
  ethertype         = "IPv4"
  protocol          = "tcp"
  port_range_min    = 8000 + count.index
  port_range_max    = 8000 + count.index
}

resource "openstack_networking_port_v2" "web" {
  name               = local.name
  network_id         = openstack_networking_network_v2.shop.id
  security_group_ids = slice([openstack_networking_secgroup_v2.shop.id, data.openstack_networking_secgroup_v2.default.id], 0, var.stage)
  fixed_ip { subnet_id = openstack_networking_subnet_v2.shop.id }
}

resource "openstack_networking_floatingip_v2" "web" {
  pool        = data.openstack_networking_network_v2.public.name
  port_id     = openstack_networking_port_v2.web.id
  description = local.name
  depends_on  = [openstack_networking_router_interface_v2.shop]
}

resource "openstack_compute_keypair_v2" "shop" { name = "shop" }

resource "openstack_compute_servergroup_v2" "shop" {
  name     = "shop"
  policies = ["anti-affinity"]
}

resource "openstack_compute_instance_v2" "web" {
  name        = local.name
  flavor_name = var.stage == 1 ? "tiny" : "small"
  image_id    = openstack_images_image_v2.shop.id
  key_pair    = openstack_compute_keypair_v2.shop.name
  metadata    = { stage = var.stage }
  network { port = openstack_networking_port_v2.web.id }
  scheduler_hints { group = openstack_compute_servergroup_v2.shop.id }
}

resource "openstack_compute_instance_v2" "db" {
  name            = "db"
  flavor_name     = "tiny"
  security_groups = ["default"]
  power_state     = var.stage == 1 ? "active" : "shutoff"
  network { uuid = openstack_networking_subnet_v2.shop.network_id }
  block_device {
    uuid                  = openstack_images_image_v2.shop.id
    source_type           = "image"
    destination_type      = "volume"
    volume_size           = 1
    delete_on_termination = true
  }
}

resource "openstack_blockstorage_volume_v3" "data" {
  name = local.name
  size = 1
}

resource "openstack_compute_volume_attach_v2" "data" {
  instance_id = openstack_compute_instance_v2.web.id
  volume_id   = openstack_blockstorage_volume_v3.data.id
}
