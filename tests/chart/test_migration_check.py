"""The check before an in-place migration. Helm looks up the other chart's objects in a mock API server."""

import json
import shutil
import threading
from base64 import b64decode, b64encode
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.chart.namespace import CHART
from tests.chart.rendering import render

CLEARED = "nothing else is in the way"
RESOURCES = {
    "/api/v1": {
        f"{kind.lower()}s": kind
        for kind in ("ConfigMap", "PersistentVolumeClaim", "Pod", "Secret", "Service")
    },
    "/apis/apps/v1": {"statefulsets": "StatefulSet"},
    "/apis/batch/v1": {"cronjobs": "CronJob", "jobs": "Job"},
    "/apis/networking.k8s.io/v1": {"networkpolicies": "NetworkPolicy"},
}


@contextmanager
def api_server(objects):
    pages = {"/version": {"gitVersion": "v1.34.0"}, "/api": {"versions": ["v1"]}, "/apis": {}}
    for group, kinds in RESOURCES.items():
        pages[group] = {
            "resources": [{"name": name, "kind": kinds[name], "namespaced": True} for name in kinds]
        }
        for plural, kind in kinds.items():
            path = f"{group}/namespaces/apps/{plural}"
            items = [item for item in objects.values() if item["kind"] == kind]
            pages[path] = {"apiVersion": "v1", "kind": "List", "items": items}
            pages |= {f"{path}/{item['metadata']['name']}": item for item in items}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            page = pages.get(self.path.split("?")[0])
            self.send_response_only(404 if page is None else 200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(page or {}).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


class OtherRelease:
    def __init__(self, run, objects):
        self._helm = run
        self.objects = objects
        self.service = objects["Service/store-etcd"]["spec"]
        self.statefulset = objects["StatefulSet/store-etcd"]
        self.pod = self.statefulset["spec"]["template"]["spec"]

    def export(self, **variables):
        self.pod["containers"][0]["env"] += [{"name": name, "value": variables[name]} for name in variables]

    def add_secret(self, name, key, value):
        data = {key: b64encode(value).decode()}
        self.objects[name] = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}

    def refusal(self, *values):
        usual = (
            "fullnameOverride=store-etcd,service.headlessName=store-etcd-headless,tls.plaintextClients=true"
        )
        with api_server(self.objects) as url:
            flags = ("--namespace=apps", "--dry-run=server", f"--kube-apiserver={url}")
            return self._helm("template", "store", *flags, f"--set={','.join((usual, *values))}").stderr


@pytest.fixture
def other(helm, tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECACHEDIR", str(tmp_path))
    chart = Path(__file__).with_name("other_chart")
    return OtherRelease(helm, render(helm, "--set=auth.rbac.rootPassword=a", chart=chart))


def test_the_service_and_the_quota_must_stay(other):
    other.service["type"] = "NodePort"
    other.service["ports"][0] |= {"port": 4001, "nodePort": 30001}
    other.add_secret("limits", "ETCD_QUOTA_BACKEND_BYTES", b"8000000000")
    other.pod["containers"][0]["envFrom"] = [{"secretRef": {"name": "limits"}}]
    refusal = other.refusal("service.headlessName=new", "extraArgs={--quota-backend-bytes=900}")
    for step in ('"NodePort"', "port to 4001", "nodePort to 30001", "bytes=8000000000", "headlessName="):
        assert step in refusal
    service = "service.type=NodePort,service.port=4001,service.nodePort=30001"
    assert CLEARED in other.refusal(service, "extraArgs={--quota-backend-bytes=9000000000}")


def test_the_ca_must_stay(other):
    other.export(
        ETCD_LISTEN_CLIENT_URLS="https://0.0.0.0:2379",
        ETCD_CERT_FILE="/a.pem",
        ETCD_TRUSTED_CA_FILE="/ca.pem",
    )
    other.pod["volumes"].append({"name": "etcd-client-certs", "secret": {"secretName": "theirs"}})
    other.add_secret("theirs", "ca.pem", b"old CA\n")
    for ca, expected in ((b"new CA", "that its clients trust"), (b"old CA", CLEARED)):
        other.add_secret("ours", "ca.crt", ca)
        assert expected in other.refusal("tls.memberSecret=ours,tls.clientSecret=ours")


def test_what_makes_a_rollback_unsafe_or_cannot_be_kept(other):
    other.export(ETCD_DISASTER_RECOVERY="yes")
    other.statefulset["status"] = {"replicas": 3, "updatedReplicas": 1}
    refusal = other.refusal()
    assert "disasterRecovery.enabled=false" in refusal
    assert "rollout status" in refusal
    other.service["loadBalancerIP"] = "192.0.2.1"
    assert '"With a snapshot"' in other.refusal().partition("loadBalancerIP")[2]


def test_a_first_install_publishes_the_ca_without_any_key(helm, tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECACHEDIR", str(tmp_path))
    # The mock knows too few kinds of objects for the other templates.
    chart = shutil.copytree(CHART, tmp_path / "chart", ignore=shutil.ignore_patterns("NOTES.txt"))
    for template in set(chart.glob("templates/*.yaml")) - {chart / "templates/certificates.yaml"}:
        template.unlink()
    with api_server({}) as url:
        flags = ("--dry-run=server", "--disable-openapi-validation", f"--kube-apiserver={url}")
        objects = render(helm, *flags, chart=chart)
    (certificate,) = objects["ConfigMap/store-ca-cert"]["data"].items()
    assert certificate == ("ca.crt", b64decode(objects["Secret/store-client"]["data"]["ca.crt"]).decode())
