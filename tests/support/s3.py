"""An S3 server on loopback: SeaweedFS."""

import contextlib
import json
import os

from tests.support.foreign_programs import running
from tests.support.free_ports import free_port
from tests.support.requirements import require_package
from tests.support.waiting import until


def use_only(monkeypatch, port):
    """Makes the environment lead to the server at this port of loopback, and to no other."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in {
        "ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "ACCESS_KEY_ID": "operator",
        "SECRET_ACCESS_KEY": "secret",
        "CONFIG_FILE": os.devnull,
        "SHARED_CREDENTIALS_FILE": os.devnull,
        "EC2_METADATA_DISABLED": "true",
    }.items():
        monkeypatch.setenv(f"AWS_{name}", value)


@contextlib.contextmanager
def running_s3(directory, monkeypatch, bucket):
    """Yields a client, once the bucket takes objects. The environment then leads to this server alone."""
    require_package("boto3")
    import boto3
    from botocore.config import Config
    from botocore.exceptions import BotoCoreError, ClientError

    ports = {name: free_port() for name in ("master", "volume", "filer", "s3")}
    use_only(monkeypatch, ports["s3"])
    credentials = [{"accessKey": "operator", "secretKey": "secret"}]
    identity = {"name": "operator", "credentials": credentials, "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    flags = [f"-{name}.port={port}" for name, port in ports.items()]
    flags += [f"-{name}.port.grpc={free_port()}" for name in ports]
    flags += ["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-master.telemetry=false"]
    flags += ["-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0"]
    client = boto3.Session().client("s3", config=Config(retries={"total_max_attempts": 1}))

    def takes_objects():
        try:
            if not client.list_buckets()["Buckets"]:
                client.create_bucket(Bucket=bucket)
            client.put_object(Bucket=bucket, Key="ready", Body=bytes(100_000))
            return client.delete_object(Bucket=bucket, Key="ready")
        except (BotoCoreError, ClientError):
            return False

    with running(directory, "weed", "server", "-ip=127.0.0.1", "-dir=.", *flags), contextlib.closing(client):
        until(takes_objects, "SeaweedFS")
        yield client
