"""AWS's IAM and STS APIs, served at the same port as S3. A project is an AWS account."""
