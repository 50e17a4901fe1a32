# The role's name chooses the remote, which in the test is the same cluster.
resource "aws_s3_bucket" "copy" {
  bucket              = "${var.bucket}-copy"
  object_lock_enabled = true
  force_destroy       = true
}

resource "aws_s3_bucket_replication_configuration" "this" {
  bucket = aws_s3_bucket_versioning.this.bucket
  role   = "arn:aws:iam::000000000000:role/site-b"
  rule {
    status = "Enabled"
    filter { prefix = "photos/" }
    delete_marker_replication { status = "Enabled" }
    destination { bucket = aws_s3_bucket.copy.arn }
  }
}
