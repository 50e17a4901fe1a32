# A user for the bucket. The provider accepts a policy's ARN only if the project's name has twelve digits.
resource "aws_iam_user" "this" {
  name = var.bucket
}

resource "aws_iam_access_key" "this" {
  user = aws_iam_user.this.name
}

resource "aws_iam_policy" "this" {
  name = var.bucket
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "s3:ListBucket", Resource = aws_s3_bucket.this.arn }]
  })
}

resource "aws_iam_user_policy_attachment" "this" {
  user       = aws_iam_user.this.name
  policy_arn = aws_iam_policy.this.arn
}

resource "aws_iam_user_policy" "this" {
  user   = aws_iam_user.this.name
  policy = aws_iam_policy.this.policy
}
