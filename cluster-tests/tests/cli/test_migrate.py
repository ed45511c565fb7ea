"""`sarsen migrate` from one Sarsen to another. `tests/migration` has MinIO as the source."""

import re

from harness import PASSWORD, USER, Server, assert_equal, assert_error
from harness.migration import Migration, assert_found, changes, populate
from harness.scenarios.migration import (
    bucket_names,
    check_after_cutover,
    check_emptied_source,
    check_later_pass,
    check_result,
)


def test_migration_copies_everything_and_keeps_the_targets_own_data():
    with Server(1) as old, Server(1) as new:
        migration = Migration(old, new)
        populate(migration)

        forecast, findings = migration.migrate("--check")
        assert_equal((findings, bucket_names(new)), ([], set()))
        summary, _ = migration.migrate("--presync")
        assert_equal(changes(summary)[:3], (forecast["versionsToCopy"], 0, 0))
        assert_equal(summary["bytesCopied"], forecast["bytesToCopy"])
        lifecycle = new.client().get_bucket_lifecycle_configuration
        assert_error("NoSuchLifecycleConfiguration", lifecycle, Bucket="history")

        code, output, log = migration.run("--debug", "migrate", "old", "new")
        assert_equal(code, 0, output)
        assert b"no differences" in output
        assert not re.search("^(PUT|POST|DELETE) /(plain|history|locked)/[^?]", log, re.MULTILINE), "copied again"
        check_result(migration)

        migration.variables["MC_HOST_same"] = f"http://{USER}:{PASSWORD}@localhost:{new.port}"
        migration.assert_fails("the same deployment", "migrate", "--overwrite", "same", "new")
        migration.assert_fails("swapped", "migrate", "new", "old")
        assert_found(migration.migrate("--bucket", "typo", code=1)[1], "no bucket `typo`")

        check_later_pass(migration)
        check_after_cutover(migration)
        check_emptied_source(migration)
