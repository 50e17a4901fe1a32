import java.net.URI;
import java.security.MessageDigest;
import java.time.Instant;
import java.util.Base64;
import java.util.Objects;
import software.amazon.awssdk.auth.credentials.EnvironmentVariableCredentialsProvider;
import software.amazon.awssdk.core.sync.RequestBody;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.s3.model.*;

/** Versions, locks, lifecycle, a policy and encryption through the AWS SDK for Java. Argument: a new bucket's name. */
public class Session {
  public static void main(String[] arguments) throws Exception {
    String bucket = arguments[0], key = "key";
    URI endpoint = URI.create(System.getenv("AWS_ENDPOINT_URL"));
    S3Client s3 = S3Client.builder().endpointOverride(endpoint).region(Region.US_EAST_1).forcePathStyle(true)
        .credentialsProvider(EnvironmentVariableCredentialsProvider.create()).build();

    s3.createBucket(r -> r.bucket(bucket).objectLockEnabledForBucket(true));
    expect("Enabled", s3.getBucketVersioning(r -> r.bucket(bucket)).statusAsString());
    var month = LifecycleRule.builder().id("month").status("Enabled").filter(f -> f.prefix("")).expiration(e -> e.days(30));
    s3.putBucketLifecycleConfiguration(r -> r.bucket(bucket).lifecycleConfiguration(c -> c.rules(month.build())));
    s3.putBucketPolicy(r -> r.bucket(bucket).policy("""
        {"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::%s/*"}]}
        """.formatted(bucket)));
    var aes = ServerSideEncryptionRule.builder().applyServerSideEncryptionByDefault(d -> d.sseAlgorithm("AES256"));
    s3.putBucketEncryption(r -> r.bucket(bucket).serverSideEncryptionConfiguration(c -> c.rules(aes.build())));

    String large = "0123456789".repeat(50_000);
    Instant until = Instant.now().plusSeconds(3600);
    String first = s3.putObject(r -> r.bucket(bucket).key(key).objectLockMode("GOVERNANCE").objectLockRetainUntilDate(until),
        RequestBody.fromString(large)).versionId();
    s3.putObject(r -> r.bucket(bucket).key(key), RequestBody.fromString("second"));
    expect(large, s3.getObjectAsBytes(r -> r.bucket(bucket).key(key).versionId(first)).asUtf8String());
    expect("second", new String(endpoint.resolve("/" + bucket + "/" + key).toURL().openStream().readAllBytes()));
    var head = s3.headObject(r -> r.bucket(bucket).key(key));
    expect("AES256", head.serverSideEncryptionAsString());
    expect(true, head.expiration().contains("month"));

    refused(403, () -> s3.deleteObject(r -> r.bucket(bucket).key(key).versionId(first)));
    expect(2L, s3.listObjectVersionsPaginator(r -> r.bucket(bucket).maxKeys(1)).versions().stream().count());
    s3.deleteObject(r -> r.bucket(bucket).key(key).versionId(first).bypassGovernanceRetention(true));
    expect(true, s3.deleteObject(r -> r.bucket(bucket).key(key)).deleteMarker());

    byte[] bytes = "k".repeat(32).getBytes();
    String secret = Base64.getEncoder().encodeToString(bytes);
    String md5 = Base64.getEncoder().encodeToString(MessageDigest.getInstance("MD5").digest(bytes));
    s3.putObject(r -> r.bucket(bucket).key(key).sseCustomerAlgorithm("AES256").sseCustomerKey(secret).sseCustomerKeyMD5(md5),
        RequestBody.fromString(large));
    expect(large, s3.getObjectAsBytes(r -> r.bucket(bucket).key(key)
        .sseCustomerAlgorithm("AES256").sseCustomerKey(secret).sseCustomerKeyMD5(md5)).asUtf8String());
    refused(400, () -> s3.getObjectAsBytes(r -> r.bucket(bucket).key(key)));
    System.out.println("done");
  }

  static void expect(Object wanted, Object found) {
    if (!Objects.equals(wanted, found)) throw new AssertionError("expected %.80s, found %.80s".formatted(wanted, found));
  }

  static void refused(int status, Runnable request) {
    try {
      request.run();
      throw new AssertionError("the request succeeded");
    } catch (S3Exception error) {
      expect(status, error.statusCode());
    }
  }
}
