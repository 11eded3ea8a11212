"""This machine's SeaweedFS in a pod, with a certificate from a private CA."""

import shutil
from pathlib import Path

from tests.support.certificates import CertificateAuthority
from tests.support.requirements import require_program

_KEYS = {"ACCESS_KEY_ID": "operator", "SECRET_ACCESS_KEY": "secret", "EC2_METADATA_DISABLED": "true"}
_CLIENT = "import boto3; s3 = boto3.client('s3', endpoint_url='http://127.0.0.1:8333'); "


class S3:
    """Has the bucket `bucket`. It runs in a namespace of its own, so that it outlives its clients'."""

    def __init__(self, namespace, node):
        require_program("weed")
        self._namespace, self._host = namespace, f"s3.{namespace.name}.svc.cluster.local"
        self._ca = CertificateAuthority(namespace.home / "s3")
        issued = self._ca.issue("s3", (self._host,))
        namespace.kubectl(
            "create", "secret", "tls", "tls", "--cert", issued.cert_file, "--key", issued.key_file
        )
        self.give_secrets(namespace)
        namespace.create_claim("s3", node.storage_class)
        with Path(shutil.which("weed")).open("rb") as program:
            directory = node.volume("s3", namespace)
            node.run("sh", "-c", 'cat >"$0/weed" && chmod 755 "$0/weed"', directory, stdin=program)
        flags = ["-ip=127.0.0.1", "-s3", "-s3.ip.bind=0.0.0.0", "-dir=/tmp", "-master.telemetry=false"]
        flags += ["-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0"]
        flags += ["-s3.port.https=8443", "-s3.cert.file=/tls/tls.crt", "-s3.key.file=/tls/tls.key"]
        container = {
            "name": "s3",
            "image": namespace.image,
            "command": ["/s3/weed", "server", *flags],
            "envFrom": [{"secretRef": {"name": "aws"}}],
            "resources": {"requests": {"cpu": "100m"}},
            "volumeMounts": [{"name": "s3", "mountPath": "/s3"}, {"name": "tls", "mountPath": "/tls"}],
        }
        spec = {
            "containers": [container],
            "enableServiceLinks": False,  # SeaweedFS would take S3_PORT for a flag
            "terminationGracePeriodSeconds": 1,
            "volumes": [
                {"name": "s3", "persistentVolumeClaim": {"claimName": "s3"}},
                {"name": "tls", "secret": {"secretName": "tls"}},
            ],
        }
        metadata = {"name": "s3", "labels": {"app": "s3"}}
        namespace.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
        namespace.kubectl("expose", "pod", "s3", "--port=8443")
        namespace.until(lambda: self.run("s3.create_bucket(Bucket='bucket')").returncode == 0, "SeaweedFS")

    def give_secrets(self, namespace):
        """Creates the Secrets `aws`, which leads to this server alone, and `s3-ca`."""
        variables = _KEYS | {"ENDPOINT_URL": f"https://{self._host}:8443"}
        literals = [f"--from-literal=AWS_{name}={value}" for name, value in variables.items()]
        namespace.kubectl("create", "secret", "generic", "aws", *literals)
        ca = f"--from-file=ca.crt={self._ca.cert_file}"
        namespace.kubectl("create", "secret", "generic", "s3-ca", ca)

    def run(self, code):
        """Runs Python with boto3's client `s3`, and returns the finished process."""
        return self._namespace.run("kubectl", "exec", "s3", "--", "python", "-c", _CLIENT + code)

    def keys(self):
        listed = "s3.list_objects_v2(Bucket='bucket').get('Contents', ())"
        return self.run(f"print(*(one['Key'] for one in {listed}))").stdout.split()
