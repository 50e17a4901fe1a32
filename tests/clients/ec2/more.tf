# Beside the manual's main.tf. The second stage changes what can change in place.
variable "stage" { type = number }

locals {
  tags = var.stage == 1 ? { Name = "more", old = "yes" } : { team = "wéb & <shop>" }
}

data "aws_vpc" "lan" { default = true }

data "aws_subnet" "lan" { vpc_id = data.aws_vpc.lan.id }

resource "aws_key_pair" "more" {
  public_key = aws_key_pair.shop.public_key
  tags       = local.tags
}

resource "aws_security_group" "more" {
  vpc_id = data.aws_vpc.lan.id
  tags   = local.tags
}

resource "aws_vpc_security_group_ingress_rule" "more" {
  security_group_id = aws_security_group.more.id
  ip_protocol       = "tcp"
  from_port         = 0
  to_port           = 20 + var.stage
  cidr_ipv4         = "0.0.0.0/0"
  description       = "stage ${var.stage}"
  tags              = local.tags
}

resource "aws_security_group_rule" "more" {
  type                     = "ingress"
  security_group_id        = aws_security_group.more.id
  source_security_group_id = aws_security_group.shop.id
  protocol                 = "udp"
  from_port                = 53
  to_port                  = 53
  description              = "stage ${var.stage}"
}

resource "aws_instance" "more" {
  ami                    = data.aws_ami.debian.id
  instance_type          = var.stage == 1 ? "small" : "large"
  subnet_id              = data.aws_subnet.lan.id
  private_ip             = "10.1.0.9"
  key_name               = aws_key_pair.more.key_name
  user_data              = "#!/bin/sh\necho hello\n"
  vpc_security_group_ids = slice([aws_security_group.more.id, aws_security_group.shop.id], 0, var.stage)
  tags                   = local.tags
  volume_tags            = local.tags
  root_block_device { volume_size = 1 }
  ebs_block_device {
    device_name = "/dev/sdg"
    volume_size = 1
  }
}

resource "aws_ebs_volume" "more" {
  availability_zone = aws_instance.shop.availability_zone
  size              = var.stage
  tags              = local.tags
}

resource "aws_eip" "more" {
  domain = "vpc"
  tags   = local.tags
}

resource "aws_eip_association" "more" {
  allocation_id        = aws_eip.more.id
  network_interface_id = aws_instance.more.primary_network_interface_id
}
