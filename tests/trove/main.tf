terraform {
  required_providers {
    openstack = { source = "registry.terraform.io/terraform-provider-openstack/openstack" }
  }
}

variable "flavor" {}
variable "network" {}

resource "openstack_db_configuration_v1" "tuned" {
  name        = "terraformed"
  description = "More connections"
  datastore {
    type    = "postgresql"
    version = "15"
  }
  configuration {
    name  = "max_connections"
    value = 60
  }
}

resource "openstack_db_instance_v1" "shop" {
  name             = "terraformed"
  flavor_id        = var.flavor
  size             = 1
  volume_type      = "__DEFAULT__"
  configuration_id = openstack_db_configuration_v1.tuned.id
  datastore {
    type    = "postgresql"
    version = "15"
  }
  network {
    uuid = var.network
  }
  database {
    name    = "first"
    charset = "UTF8"
  }
  user {
    name      = "owner"
    password  = "a password for tests"
    databases = ["first"]
  }
}

resource "openstack_db_database_v1" "orders" {
  name        = "orders"
  instance_id = openstack_db_instance_v1.shop.id
}

resource "openstack_db_user_v1" "app" {
  name        = "app"
  password    = "a password for tests"
  instance_id = openstack_db_instance_v1.shop.id
  databases   = [openstack_db_database_v1.orders.name]
}
