// Versions, locks, lifecycle, a policy and encryption through the AWS SDK for JavaScript. Argument: a new bucket's name.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { S3 } from "@aws-sdk/client-s3";
import { Upload } from "@aws-sdk/lib-storage";

const endpoint = process.env.AWS_ENDPOINT_URL;
assert.ok(endpoint, "AWS_ENDPOINT_URL is not set");
const s3 = new S3({ endpoint, region: "us-east-1", forcePathStyle: true });
const Bucket = process.argv[2];
const object = { Bucket, Key: "a key" };
const read = async (request) => Buffer.from(await (await s3.getObject(request)).Body.transformToByteArray());

await s3.createBucket({ Bucket, ObjectLockEnabledForBucket: true });
const Rule = { DefaultRetention: { Mode: "GOVERNANCE", Days: 1 } };
const encryption = { Rules: [{ ApplyServerSideEncryptionByDefault: { SSEAlgorithm: "AES256" } }] };
const lifecycle = { Rules: [{ ID: "month", Status: "Enabled", Filter: { Prefix: "" }, Expiration: { Days: 30 } }] };
const Statement = [{ Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `arn:aws:s3:::${Bucket}/*` }];
await Promise.all([
  s3.putObjectLockConfiguration({ Bucket, ObjectLockConfiguration: { ObjectLockEnabled: "Enabled", Rule } }),
  s3.putBucketEncryption({ Bucket, ServerSideEncryptionConfiguration: encryption }),
  s3.putBucketLifecycleConfiguration({ Bucket, LifecycleConfiguration: lifecycle }),
  s3.putBucketPolicy({ Bucket, Policy: JSON.stringify({ Version: "2012-10-17", Statement }) }),
]);

const large = randomBytes(6 << 20);
const { VersionId } = await new Upload({ client: s3, params: { ...object, Body: large } }).done();
await s3.putObject({ ...object, Body: "second" });
assert.ok(large.equals(await read({ ...object, VersionId })));
assert.equal(await (await fetch(`${endpoint}/${Bucket}/a%20key`)).text(), "second");
const head = await s3.headObject(object);
assert.deepEqual([head.ServerSideEncryption, head.ObjectLockMode], ["AES256", "GOVERNANCE"]);
assert.match(head.Expiration, /month/);

await assert.rejects(s3.deleteObject({ ...object, VersionId }), { name: "AccessDenied" });
await s3.deleteObject({ ...object, VersionId, BypassGovernanceRetention: true });
await s3.deleteObjects({ Bucket, Delete: { Objects: [{ Key: object.Key }] } });
const listed = await s3.listObjectVersions({ Bucket });
assert.deepEqual([listed.Versions.length, listed.DeleteMarkers[0].IsLatest], [1, true]);

const secret = { ...object, SSECustomerAlgorithm: "AES256", SSECustomerKey: randomBytes(32) };
await new Upload({ client: s3, params: { ...secret, Body: large } }).done();
assert.ok(large.equals(await read(secret)));
await assert.rejects(read(object), { name: "InvalidRequest" });
console.log("done");
