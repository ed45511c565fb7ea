import io.minio.*;
import io.minio.admin.MinioAdminClient;
import io.minio.admin.QuotaUnit;
import io.minio.admin.UserInfo;
import io.minio.credentials.AssumeRoleProvider;
import io.minio.errors.ErrorResponseException;
import io.minio.messages.*;
import java.io.ByteArrayInputStream;
import java.time.ZonedDateTime;
import java.util.*;

/** Arguments: endpoint, keys, and a locked bucket with encryption, lifecycle and replication rules. */
public class SdkChecks {
  static final String BUCKET = "java", SECRET = "java-secret";
  static final Map<String, String> TAGS = Map.of("a", "1");
  static MinioClient s3;
  static MinioAsyncClient async;
  static MinioAdminClient admin;

  interface Check {
    void run() throws Exception;
  }

  public static void main(String[] args) throws Exception {
    s3 = MinioClient.builder().endpoint(args[0]).credentials(args[1], args[2]).build();
    async = MinioAsyncClient.builder().endpoint(args[0]).credentials(args[1], args[2]).build();
    admin = MinioAdminClient.builder().endpoint(args[0]).credentials(args[1], args[2]).build();
    s3.makeBucket(MakeBucketArgs.builder().bucket(BUCKET).objectLock(true).build());
    int failures = 0;
    for (Check check : List.<Check>of(
        SdkChecks::objects, SdkChecks::listings, SdkChecks::uploads, SdkChecks::locks, () -> settings(args[3]),
        SdkChecks::events, () -> lifecycle(args[3]), () -> replication(args[3]), () -> users(args[0]),
        SdkChecks::serviceAccounts, SdkChecks::status)) {
      try {
        check.run();
      } catch (Exception | AssertionError error) {
        error.printStackTrace();
        failures++;
      }
    }
    System.exit(failures);
  }

  static ObjectWriteResponse put(String key, int size) throws Exception {
    var data = new ByteArrayInputStream(new byte[size]);
    return s3.putObject(
        PutObjectArgs.builder().bucket(BUCKET).object(key).userMetadata(TAGS).stream(data, size, 5 << 20).build());
  }

  static <T> List<T> collect(Iterable<Result<T>> results) throws Exception {
    var items = new ArrayList<T>();
    for (var result : results) items.add(result.get());
    return items;
  }

  static void objects() throws Exception {
    assert put("large", 6 << 20).etag().contains("-2");
    var source = CopySource.builder().bucket(BUCKET).object("large").build();
    assert s3.copyObject(CopyObjectArgs.builder().bucket(BUCKET).object("copy").source(source).build()).etag() != null;
    var parts = Collections.nCopies(2, ComposeSource.builder().bucket(BUCKET).object("large").build());
    var joined = s3.composeObject(ComposeObjectArgs.builder().bucket(BUCKET).object("joined").sources(parts).build());
    assert joined.etag() != null;
    assert s3.statObject(StatObjectArgs.builder().bucket(BUCKET).object("joined").build()).size() == 12 << 20;
    s3.setObjectTags(SetObjectTagsArgs.builder().bucket(BUCKET).object("copy").tags(TAGS).build());
    assert s3.getObjectTags(GetObjectTagsArgs.builder().bucket(BUCKET).object("copy").build()).get().equals(TAGS);
    assert s3.getObjectTags(GetObjectTagsArgs.builder().bucket(BUCKET).object("large").build()).get().isEmpty();
    try {
      s3.getObject(GetObjectArgs.builder().bucket(BUCKET).object("none").build());
      assert false;
    } catch (ErrorResponseException error) {
      assert error.errorResponse().code().equals("NoSuchKey");
    }
  }

  static int count(ListObjectsArgs.Builder options) throws Exception {
    return collect(s3.listObjects(options.bucket(BUCKET).prefix("l/").maxKeys(2).build())).size();
  }

  static void listings() throws Exception {
    for (var key : List.of("l/a +", "l/b", "l/c/d", "l/e")) put(key, 1);
    s3.removeObject(RemoveObjectArgs.builder().bucket(BUCKET).object("l/e").build());
    assert s3.listBuckets().size() == 2;
    assert count(ListObjectsArgs.builder().useApiVersion1(true)) == 3;
    assert count(ListObjectsArgs.builder().fetchOwner(true).includeUserMetadata(true)) == 3;
    assert count(ListObjectsArgs.builder().includeVersions(true)) == 5;
  }

  static void uploads() throws Exception {
    var id = async.createMultipartUploadAsync(BUCKET, null, "open", null, null).get().result().uploadId();
    async.uploadPartAsync(BUCKET, null, "open", new byte[1], 1, id, 1, null, null).get();
    assert async.listPartsAsync(BUCKET, null, "open", null, null, id, null, null).get().result().partList().size() == 1;
    var open = async.listMultipartUploadsAsync(BUCKET, null, null, null, null, null, null, null, null, null);
    assert open.get().result().uploads().get(0).uploadId().equals(id);
    async.abortMultipartUploadAsync(BUCKET, null, "open", id, null, null).get();
  }

  static void locks() throws Exception {
    var version = put("held", 1).versionId();
    var getRetention = GetObjectRetentionArgs.builder().bucket(BUCKET).object("held").build();
    var getHold = IsObjectLegalHoldEnabledArgs.builder().bucket(BUCKET).object("held").build();
    assert s3.getObjectRetention(getRetention) == null && !s3.isObjectLegalHoldEnabled(getHold);
    var retention = new Retention(RetentionMode.GOVERNANCE, ZonedDateTime.now().plusDays(1));
    s3.setObjectRetention(SetObjectRetentionArgs.builder().bucket(BUCKET).object("held").config(retention).build());
    s3.enableObjectLegalHold(EnableObjectLegalHoldArgs.builder().bucket(BUCKET).object("held").build());
    assert s3.getObjectRetention(getRetention).mode() == retention.mode() && s3.isObjectLegalHoldEnabled(getHold);
    var objects = List.of(new DeleteObject("held", version), new DeleteObject("none"));
    assert collect(s3.removeObjects(RemoveObjectsArgs.builder().bucket(BUCKET).objects(objects).build())).size() == 1;
    var config = new ObjectLockConfiguration(RetentionMode.GOVERNANCE, new RetentionDurationDays(2));
    var getConfig = GetObjectLockConfigurationArgs.builder().bucket(BUCKET).build();
    s3.setObjectLockConfiguration(SetObjectLockConfigurationArgs.builder().bucket(BUCKET).config(config).build());
    assert s3.getObjectLockConfiguration(getConfig).duration().duration() == 2;
    s3.deleteObjectLockConfiguration(DeleteObjectLockConfigurationArgs.builder().bucket(BUCKET).build());
    assert s3.getObjectLockConfiguration(getConfig).mode() == null;
  }

  static void settings(String bucket) throws Exception {
    var versioning = new VersioningConfiguration(VersioningConfiguration.Status.ENABLED, false);
    s3.setBucketVersioning(SetBucketVersioningArgs.builder().bucket(BUCKET).config(versioning).build());
    versioning = s3.getBucketVersioning(GetBucketVersioningArgs.builder().bucket(BUCKET).build());
    assert versioning.status() == VersioningConfiguration.Status.ENABLED;
    s3.setBucketTags(SetBucketTagsArgs.builder().bucket(BUCKET).tags(TAGS).build());
    assert s3.getBucketTags(GetBucketTagsArgs.builder().bucket(BUCKET).build()).get().equals(TAGS);
    assert s3.getBucketPolicy(GetBucketPolicyArgs.builder().bucket(BUCKET).build()).isEmpty();
    var get = GetBucketEncryptionArgs.builder().bucket(bucket).build();
    s3.setBucketEncryption(SetBucketEncryptionArgs.builder().bucket(bucket).config(s3.getBucketEncryption(get)).build());
    assert s3.getBucketEncryption(get).rule().sseAlgorithm() == SseAlgorithm.AES256;
  }

  static void events() throws Exception {
    var queue = new QueueConfiguration();
    queue.setQueue("arn:minio:sqs::hook:webhook");
    queue.setEvents(List.of(EventType.OBJECT_REMOVED_ANY, EventType.REPLICATION_ANY));
    queue.setPrefixRule("images/");
    var get = GetBucketNotificationArgs.builder().bucket(BUCKET).build();
    var config = s3.getBucketNotification(get);
    config.setQueueConfigurationList(List.of(queue));
    s3.setBucketNotification(SetBucketNotificationArgs.builder().bucket(BUCKET).config(config).build());
    assert s3.getBucketNotification(get).queueConfigurationList().get(0).events().equals(queue.events());
    var listen = ListenBucketNotificationArgs.builder().bucket(BUCKET).prefix("").suffix("");
    try (var stream = s3.listenBucketNotification(listen.events(new String[] {"s3:ObjectCreated:*"}).build())) {
      put("announced", 1);
      assert stream.hasNext() && stream.next().get().events().get(0).objectName().equals("announced");
    }
  }

  static void lifecycle(String bucket) throws Exception {
    var config = s3.getBucketLifecycle(GetBucketLifecycleArgs.builder().bucket(bucket).build());
    s3.setBucketLifecycle(SetBucketLifecycleArgs.builder().bucket(BUCKET).config(config).build());
    var rules = s3.getBucketLifecycle(GetBucketLifecycleArgs.builder().bucket(BUCKET).build()).rules();
    assert rules.get(1).filter().andOperator().objectSizeLessThan() == 5;
    assert rules.get(2).filter().andOperator().tags().size() == 2;
    assert rules.get(3).filter().prefix().equals("old/");
  }

  static void replication(String bucket) throws Exception {
    var get = GetBucketReplicationArgs.builder().bucket(bucket).build();
    var config = s3.getBucketReplication(get);
    s3.setBucketReplication(SetBucketReplicationArgs.builder().bucket(bucket).config(config).build());
    assert s3.getBucketReplication(get).rules().size() == 2;
  }

  static void users(String endpoint) throws Exception {
    admin.addUser("ann", UserInfo.Status.ENABLED, SECRET, null, null);
    admin.addCannedPolicy("copy", admin.listCannedPolicies().get("readwrite"));
    admin.setPolicy("ann", false, "copy");
    admin.addUpdateGroup("staff", null, List.of("ann"));
    assert admin.getGroupInfo("staff").members().equals(List.of("ann"));
    assert admin.getUserInfo("ann").memberOf().equals(admin.listGroups());
    assert admin.listUsers().get("ann").policyName().equals("copy");
    var sts = new AssumeRoleProvider(endpoint, "ann", SECRET, null, null, null, null, null, null, null);
    assert MinioClient.builder().endpoint(endpoint).credentialsProvider(sts).build().listBuckets().size() == 2;
    admin.deleteUser("ann");
    admin.removeGroup("staff");
    admin.removeCannedPolicy("copy");
    assert admin.listGroups().isEmpty();
  }

  static void serviceAccounts() throws Exception {
    admin.addUser("bob", UserInfo.Status.ENABLED, SECRET, null, null);
    var expiry = ZonedDateTime.now().plusDays(1);
    assert !admin.addServiceAccount("app", SECRET, "bob", null, "name", "purpose", expiry).isExpired();
    admin.updateServiceAccount("app", null, null, false, "renamed", null, null);
    assert admin.getServiceAccountInfo("app").accountStatus().equals("off");
    assert admin.listServiceAccount("bob").accounts().size() == 1;
    admin.deleteServiceAccount("app");
  }

  static void status() throws Exception {
    admin.setBucketQuota(BUCKET, 1, QuotaUnit.GB);
    assert admin.getBucketQuota(BUCKET) == 1 << 30;
    admin.clearBucketQuota(BUCKET);
    assert admin.getBucketQuota(BUCKET) == 0;
    assert admin.getServerInfo().servers().size() == 1;
    assert admin.getDataUsageInfo().lastUpdate() != null;
  }
}
