"""Verifies which root credentials the nodes accept."""

from harness import assert_equal, wait_until
from harness.root_credentials import is_valid_root


def assert_root_credential(lab, root, *revoked):
    for node in lab.alive():
        assert_equal(
            (is_valid_root(node, root), *(is_valid_root(node, old) for old in revoked)),
            (True, *(False for _ in revoked)),
            f"whether {node} accepts the current and the revoked root credentials",
        )


def effective_root(lab, node, old, new):
    """Returns the credential in effect after an indeterminate rotation, and asserts that all nodes agree."""
    # A barrier: a node that has applied a later change has applied all earlier ones.
    wait_until(
        "a bucket is created",
        lambda: any(
            node.signed_request("PUT", f"/after-{new[1]}", user=user, secret=secret)[0] in (200, 409)
            for user, secret in (old, new)
        ),
    )
    root, revoked = (new, old) if is_valid_root(node, new) else (old, new)
    assert_root_credential(lab, root, revoked)
    return root
