<!-- The AWS SDK for Java, for tests/clients/test_bucket_features.py: `mvn dependency:copy-dependencies` fetches it. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>ringstead</groupId>
  <artifactId>tests-aws-java</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>software.amazon.awssdk</groupId>
      <artifactId>s3</artifactId>
      <version>2.40.0</version>
    </dependency>
  </dependencies>
</project>
