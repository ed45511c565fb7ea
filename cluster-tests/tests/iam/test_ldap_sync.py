"""LDAP restrictions hold for all of a user's groups, and when lookups fail."""

import pytest

from harness import Server, assert_error, wait_until
from harness.cli import client
from harness.healing import PUBLIC_METRICS
from harness.iam import admin, new_policy, new_service_account, statement
from harness.ldap import ANN, BASE, BOB, STAFF, LdapServer, group, ldap_login, person
from harness.sts import session_admin


@pytest.fixture(scope="module")
def server():
    server = Server(drives=1)
    server.ldap = LdapServer(server.home / "directory")
    address = f"127.0.0.1:{server.ldap.port}"
    server.variables = server.ldap.settings(SERVER_ADDR=address, SERVER_INSECURE="on") | PUBLIC_METRICS
    with server.ldap, server:
        admin(server).attach_policy_ldap(["readwrite"], group=STAFF)
        yield server


def sign_in(server, name):
    """Returns S3 clients for a session and for an access key."""
    session = ldap_login(server, name)
    key, secret = new_service_account(session_admin(server, session))
    return server.client(**session), server.client(user=key, secret=secret)


def rejection(s3):
    """Returns the error message of a request, or an empty string if it succeeds."""
    try:
        s3.list_buckets()
    except s3.exceptions.ClientError as error:
        return error.response["Error"]["Message"]
    return ""


def count_users(server, state):
    page = server.raw_request("GET", "/minio/v2/metrics/cluster")[2].decode()
    [line] = [line for line in page.splitlines() if "sarsen_cluster_ldap_users{" in line and f'"{state}"' in line]
    return float(line.split()[-1])


@pytest.mark.parametrize("count", [1, 520])
def test_later_deny_applies_to_a_group_without_policies(server, count):
    name, bucket = f"member{count}", server.bucket()
    groups = "".join(group(f"{name}-{number}", name) for number in range(count))
    server.ldap.change("ldapadd", person(name) + groups)
    admin(server).attach_policy_ldap(["readwrite"], user=name)
    clients = sign_in(server, name)
    condition = {"ForAnyValue:StringEquals": {"ldap:groups": f"CN={name}-{count - 1}, OU=Groups, {BASE}"}}
    deny = new_policy(server, statement("Deny", "s3:PutObject", f"{bucket}/*", Condition=condition))
    admin(server).attach_policy_ldap([deny], user=name)
    for s3 in clients:
        s3.list_objects_v2(Bucket=bucket)
        assert_error("AccessDenied", s3.put_object, Bucket=bucket, Key="k")


def test_user_whose_lookup_fails_is_suspended_while_others_are_synced(server):
    ann, bob = sign_in(server, "ann"), server.client(**ldap_login(server, "bob"))
    server.ldap.change("ldapadd", "".join(group(f"extra{number}", "ann") for number in range(551)))
    wait_until("Ann is suspended", lambda: all("lookup keeps failing" in rejection(s3) for s3 in ann))
    assert ldap_login(server, "ann") == "ServiceUnavailable"
    assert "Status: suspended" in client(server)("admin", "user", "info", "mycluster1", ANN)
    assert count_users(server, "suspended") == 1
    assert not rejection(bob)
    server.ldap.change("ldapdelete", f"{BOB}\n")
    wait_until("Bob loses access", lambda: "disabled" in rejection(bob))
    assert "sizeLimitExceeded" in server.log.read_text()
    assert "suspended an LDAP user" in server.log.read_text()
    server.ldap.change("ldapdelete", "".join(f"cn=extra{number},ou=groups,{BASE}\n" for number in range(9)))
    wait_until("Ann has access again", lambda: not any(map(rejection, ann)))


def test_outage_suspends_users_only_after_the_grace_period(server):
    admin(server).attach_policy_ldap(["readwrite"], user="carl")
    carl = server.client(**ldap_login(server, "carl"))
    server.ldap.stop()
    wait_until("four syncs fail", lambda: server.log.read_text().count("failed to sync LDAP users") >= 4)
    assert not rejection(carl)
    assert count_users(server, "failing") > 0
    server.stop()
    server.variables["SARSEN_IDENTITY_LDAP_OUTAGE_GRACE"] = "3s"
    server.start()
    wait_until("Carl is suspended", lambda: "unavailable for too long" in rejection(carl))
    server.ldap.start()
    wait_until("Carl has access again", lambda: not rejection(carl))
