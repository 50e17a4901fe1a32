# The provider waits until it has read these rules back unchanged, for about a minute.
resource "aws_s3_bucket_lifecycle_configuration" "this" {
  bucket = aws_s3_bucket.this.id

  transition_default_minimum_object_size = "varies_by_storage_class"
  rule {
    id     = "logs"
    status = "Enabled"
    filter {
      and {
        prefix = "logs/"
        tags   = { keep = "no" }
      }
    }
    expiration {
      days = 30
    }
  }
  rule {
    id     = "tidy"
    status = "Enabled"
    filter {}
    noncurrent_version_expiration {
      noncurrent_days = 7
    }
    abort_incomplete_multipart_upload {
      days_after_initiation = 1
    }
  }
  rule {
    id     = "tags-without-prefix"
    status = "Enabled"
    filter {
      and { tags = { z = "1", a = "2", m = "" } }
    }
    expiration { days = 9 }
  }
  rule {
    id     = "sizes"
    status = "Enabled"
    filter {
      and {
        object_size_greater_than = 1
        object_size_less_than    = 500
      }
    }
    expiration { date = "2099-01-01T00:00:00Z" }
  }
  rule {
    id     = "one-tag"
    status = "Enabled"
    filter {
      tag {
        key   = "a"
        value = "b"
      }
    }
    expiration { days = 9 }
  }
  rule {
    id     = "large"
    status = "Enabled"
    filter { object_size_greater_than = 100 }
    expiration { days = 9 }
  }
  rule {
    id     = "no-filter"
    status = "Enabled"
    expiration { expired_object_delete_marker = true }
  }
  rule {
    id     = "markers-stay"
    status = "Enabled"
    filter { prefix = "a/" }
    expiration { expired_object_delete_marker = false }
    noncurrent_version_expiration {
      noncurrent_days           = 3
      newer_noncurrent_versions = 2
    }
  }
  rule {
    id     = "empty-expiration"
    status = "Enabled"
    filter { prefix = "e/" }
    expiration {}
    abort_incomplete_multipart_upload { days_after_initiation = 2 }
  }
  rule {
    id     = "colder"
    status = "Enabled"
    filter { prefix = "b/" }
    transition { storage_class = "STANDARD_IA" }
    noncurrent_version_transition {
      noncurrent_days = 5
      storage_class   = "STANDARD_IA"
    }
  }
}
