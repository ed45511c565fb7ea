"""Requests and revokes temporary credentials."""

import boto3
from botocore.config import Config
from minio.credentials import StaticProvider
from minio.minioadmin import MinioAdmin

from harness import PASSWORD, REGION, USER

# boto3 requires these parameters; the server ignores them.
ROLE = {"RoleArn": "arn:aws:iam::123456789012:role/any", "RoleSessionName": "check"}


def sts_client(server, user=USER, secret=PASSWORD, token=None):
    return boto3.client(
        "sts",
        endpoint_url=server.endpoint,
        region_name=REGION,
        config=Config(retries={"max_attempts": 0}),
        aws_access_key_id=user,
        aws_secret_access_key=secret,
        aws_session_token=token,
    )


def assume(server, user=USER, secret=PASSWORD, **kwargs):
    """Calls AssumeRole. Returns the credentials as keyword arguments for a client."""
    credentials = sts_client(server, user, secret).assume_role(**ROLE, **kwargs)["Credentials"]
    return {
        "user": credentials["AccessKeyId"],
        "secret": credentials["SecretAccessKey"],
        "token": credentials["SessionToken"],
    }


def session_admin(server, session):
    credentials = StaticProvider(session["user"], session["secret"], session["token"])
    return MinioAdmin(endpoint=server.address, credentials=credentials, secure=False)


def revoke_user_sessions(server, parent, **kwargs):
    status, _, text = server.signed_request(
        "POST", "/minio/admin/v3/revoke-tokens/builtin", query=f"fullRevoke=true&user={parent}", **kwargs
    )
    return status, text
