"""Names that MinIO accepts arrive unchanged."""

from harness import SECRET, Server
from harness.migration import Migration
from harness.minio import Minio


def test_user_and_group_with_spaces_keep_their_access():
    with Minio() as old, Server(1) as new:
        migration, bucket = Migration(old, new), old.bucket()
        migration("admin", "user", "add", "old", "Jane Doe", SECRET)
        migration("admin", "group", "add", "old", "Sales Team", "Jane Doe")
        migration("admin", "policy", "attach", "old", "readwrite", "--group", "Sales Team")
        old.client().put_object(Bucket=bucket, Key="k", Body=b"data")
        migration.migrate()
        assert new.client(SECRET, "Jane Doe").get_object(Bucket=bucket, Key="k")["Body"].read() == b"data"
