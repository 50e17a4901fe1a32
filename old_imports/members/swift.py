"""How release 0.2 named the features of Swift that it refused."""

VERSIONING = "object versioning"
SYMLINKS = "symbolic links"
QUOTAS = "quotas by storage policy"
WEB = "Swift's static web pages; set up a website with `aws s3 website`"
ETAG_QUOTES = "the choice of quoted ETags"
