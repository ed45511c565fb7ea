"""No credential obtains root's service accounts, or a credential that exceeds its own limits."""

import io
import json
import zipfile
from datetime import UTC, datetime, timedelta

from minio.crypto import encrypt

from harness import SECRET, USER, assert_equal, assert_error
from harness.admin_api import admin_request, build_zip
from harness.iam import NUMBERS, admin, new_policy, new_service_account, new_user, policy, statement
from harness.sts import assume

ADMIN_ONLY = policy({"Effect": "Allow", "Action": ["admin:*"]})


def signer(user, secret=SECRET, token=None):
    return {"user": user, "secret": secret, "headers": {"x-amz-security-token": token} if token else {}}


def send(server, caller, method, path, document, query="", code=200):
    return admin_request(
        server, method, path, encrypt(json.dumps(document).encode(), caller["secret"]), query, code, **caller
    )


def try_import(server, caller, kind, name, entry):
    """Returns whether the import of one entry succeeds."""
    packed = build_zip({f"iam-assets/{kind}.json": {name: entry}})
    return bool(admin_request(server, "PUT", "import-iam-v2", packed, **caller)["added"])


def exported_keys(server, **caller):
    return json.loads(
        zipfile.ZipFile(io.BytesIO(admin_request(server, "GET", "export-iam", **caller))).read(
            "iam-assets/svcaccts.json"
        )
    )


def in_minutes(minutes):
    return (datetime.now(UTC) + timedelta(minutes=minutes)).strftime("%FT%TZ")


def test_only_root_creates_changes_or_exports_roots_service_accounts(server):
    name, _ = new_user(server, "consoleAdmin")
    caller, (key, secret) = signer(name), new_service_account(admin(server))
    for path in ("add-service-account", "idp/ldap/add-service-account"):
        send(server, caller, "PUT", path, {"targetUser": USER}, code=403)
    send(server, caller, "POST", "update-service-account", {"newSecretKey": SECRET}, f"accessKey={key}", 403)
    admin_request(server, "DELETE", "delete-service-account", query=f"accessKey={key}", code=403, **caller)
    for access_key, parent, want in [("planted", USER, False), (key, name, False), ("admins-own", name, True)]:
        got = try_import(server, caller, "svcaccts", access_key, {"parent": parent, "secretKey": SECRET})
        assert_equal(got, want, f"import of {access_key} for {parent}")
    assert_equal(
        (key in exported_keys(server), key in exported_keys(server, **caller)),
        (True, False),
        "root's service account appears in the exports of root and of another administrator",
    )
    assert "admins-own" in exported_keys(server, **caller)
    server.client(user=key, secret=secret).list_buckets()


def test_service_account_of_root_cannot_create_or_change_another(server):
    caller, (key, secret) = signer(*new_service_account(admin(server))), new_service_account(admin(server))
    send(server, caller, "PUT", "add-service-account", {}, code=403)
    send(server, caller, "POST", "update-service-account", {"newSecretKey": SECRET}, f"accessKey={key}", 403)
    admin_request(server, "DELETE", "delete-service-account", query=f"accessKey={key}", code=403, **caller)
    assert key in exported_keys(server, **caller)
    server.client(user=key, secret=secret).list_buckets()


def test_credential_with_a_policy_cannot_obtain_a_wider_one(server):
    name, _ = new_user(server, "consoleAdmin")
    other, _ = new_user(server, "readwrite")
    key, secret = new_service_account(admin(server, name, SECRET), policy=ADMIN_ONLY)
    session = signer(**assume(server, name, SECRET, Policy=json.dumps(ADMIN_ONLY)))
    wider = policy(statement("Allow", ["*"], "*"))
    for caller in (session, signer(key, secret)):
        send(server, caller, "PUT", "add-service-account", {"targetUser": name, "expiration": in_minutes(20)}, code=403)
        send(server, caller, "POST", "update-service-account", {"newPolicy": wider}, f"accessKey={key}", 403)
        send(server, caller, "PUT", "add-user", {"secretKey": "taken-over"}, f"accessKey={name}", 403)
        admin_request(server, "GET", "export-iam", code=403, **caller)
        assert not try_import(server, caller, "svcaccts", "wider", {"parent": other, "secretKey": SECRET})
        assert not try_import(server, caller, "users", other, {"secretKey": "taken-over"})
    # Taking access away remains possible.
    send(server, session, "POST", "update-service-account", {"newStatus": "off"}, f"accessKey={key}", 204)
    assert_error("InvalidAccessKeyId", server.client(user=key, secret=secret).list_buckets)
    send(server, session, "POST", "update-service-account", {"newStatus": "on"}, f"accessKey={key}", 403)


def test_expiring_credential_cannot_obtain_a_longer_lived_one(server):
    name, _ = new_user(server, "consoleAdmin")
    own = admin(server, name, SECRET)
    (permanent, _), (expiring, secret) = new_service_account(own), new_service_account(own, expiration=in_minutes(60))
    for caller in (signer(**assume(server, name, SECRET)), signer(expiring, secret)):
        send(server, caller, "PUT", "add-service-account", {"targetUser": name}, code=403)
        send(server, caller, "POST", "update-service-account", {"newSecretKey": SECRET}, f"accessKey={permanent}", 403)
        later = {"newExpiration": in_minutes(120)}
        send(server, caller, "POST", "update-service-account", later, f"accessKey={expiring}", 403)
        assert not try_import(server, caller, "users", name, {"secretKey": "taken-over"})
        for minutes, want in [(120, False), (30, True)]:
            entry = {"parent": name, "secretKey": SECRET, "expiration": in_minutes(minutes)}
            assert_equal(
                try_import(server, caller, "svcaccts", f"key-{next(NUMBERS)}", entry),
                want,
                f"import of a service account that expires in {minutes} minutes succeeds",
            )


def test_limited_credential_cannot_give_users_access(server):
    name, _ = new_user(server, "consoleAdmin")
    own, shared = admin(server, name, SECRET), new_policy(server, statement("Allow", ["s3:GetObject"], "a/*"))
    wider = json.dumps(policy(statement("Allow", ["*"], "*"))).encode()
    for caller, code in [
        (signer(*new_service_account(own, policy=ADMIN_ONLY)), 403),
        (signer(*new_service_account(own, expiration=in_minutes(60))), 403),
        (signer(**assume(server, name, SECRET)), 403),
        (signer(*new_service_account(own)), 200),
    ]:
        (other, _), planted = new_user(server), f"planted-{next(NUMBERS)}"
        send(server, caller, "PUT", "add-user", {"secretKey": SECRET, "policy": shared}, f"accessKey={planted}", code)
        send(server, caller, "PUT", "add-user", {"secretKey": "taken-over"}, f"accessKey={other}", code)
        mapping = f"isGroup=false&policyName={shared}&userOrGroup={other}"
        admin_request(server, "PUT", "set-user-or-group-policy", query=mapping, code=code, **caller)
        admin_request(server, "PUT", "add-canned-policy", wider, f"name={shared}", code, **caller)
        for is_remove in (False, True):
            members = json.dumps({"group": planted, "members": [other], "isRemove": is_remove}).encode()
            admin_request(server, "PUT", "update-group-members", members, code=code, **caller)
        assert_equal(
            try_import(server, caller, "users", f"{planted}-2", {"secretKey": SECRET}),
            code == 200,
            "import of a user succeeds",
        )
        assert_equal(
            try_import(server, caller, "user_mappings", other, {"policy": "readonly"}),
            code == 200,
            "import of a policy mapping succeeds",
        )
        # Taking access away remains possible.
        admin_request(server, "PUT", "set-user-status", query=f"accessKey={other}&status=disabled", **caller)
        admin_request(server, "PUT", "set-user-status", query=f"accessKey={other}&status=enabled", code=code, **caller)
        admin_request(server, "DELETE", "remove-user", query=f"accessKey={other}", **caller)


def test_error_names_the_owner_of_an_access_key_that_occupies_a_user_name(server):
    name, _ = new_user(server)
    new_service_account(admin(server, name, SECRET), access_key="future-user", secret_key=SECRET)
    caller = signer(new_user(server, "consoleAdmin")[0])
    error = send(server, caller, "PUT", "add-user", {"secretKey": SECRET}, "accessKey=future-user", 403)
    assert f"service account of {name}." in error["Message"], error
