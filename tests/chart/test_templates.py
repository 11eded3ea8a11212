"""What the chart renders, and which values it refuses. Needs Helm, but no cluster."""

import json
import os
import subprocess

import pytest
import yaml

from miniraft.version import RELEASE
from tests.chart.namespace import CHART
from tests.support.requirements import require_program

EVERYTHING = {
    "tls": {"issuerRef": {"name": "mine", "kind": "ClusterIssuer"}, "extraHosts": ["etcd.example.com"]},
    "auth": {"rootPasswordSecret": "root"},
    "backup": {"s3": {"url": "s3://bucket/etcd", "secret": "aws"}, "keep": 7},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "view": {"enabled": True},
    "imagePullSecrets": [{"name": "registry"}],
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
}


@pytest.fixture
def helm(other_programs):
    require_program("helm")

    def run(*arguments, **values):
        return subprocess.run(
            ["helm", *arguments, CHART, "--values=-"],
            input=json.dumps(values),
            env=os.environ | {"KUBECONFIG": os.devnull},
            capture_output=True,
            text=True,
            timeout=300,
        )

    return run


def render(helm, **values):
    """Returns the objects by KIND/NAME."""
    done = helm("template", "store", "--namespace=apps", **values)
    assert done.returncode == 0, done.stderr
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in yaml.safe_load_all(done.stdout) if one}


def pods(objects):
    """Returns the specifications of all pods."""
    specs = [one["spec"].get("jobTemplate", one)["spec"] for one in objects.values() if "spec" in one]
    return [spec["template"]["spec"] for spec in specs if "template" in spec]


def test_the_chart_has_the_version_of_the_release():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == RELEASE


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
def test_lint(helm, values):
    done = helm("lint", "--strict", **values)
    assert done.returncode == 0, done.stdout + done.stderr


def test_cert_manager_makes_the_secrets_that_the_pods_mount(helm):
    objects = render(helm, **EVERYTHING)
    member, client = (objects[f"Certificate/store-{kind}"]["spec"] for kind in ("member", "client"))
    assert {"*.store-members.apps.svc.cluster.local", "store.apps.svc", "etcd.example.com"} < set(
        member["dnsNames"]
    )
    assert "store-8.store-members.apps.svc.cluster.local" in member["dnsNames"]
    assert {"client auth", "server auth"} < set(member["usages"])
    assert (client["commonName"], "dnsNames" in client) == ("root", False)
    assert _mounted_secrets(objects) == {member["secretName"], client["secretName"]}
    assert not [name for name in objects if name.startswith("Secret/")]


def test_own_secrets_replace_the_generated_ones(helm):
    objects = render(helm, **EVERYTHING | {"tls": {"memberSecret": "a", "clientSecret": "b"}})
    assert _mounted_secrets(objects) == {"a", "b"}
    assert not [name for name in objects if name.startswith(("Secret/", "Certificate/"))]


def _mounted_secrets(objects):
    return {one["secret"]["secretName"] for pod in pods(objects) for one in pod["volumes"] if "secret" in one}


def test_the_service_monitor_selects_only_the_service_with_the_metrics(helm):
    objects = render(helm, **EVERYTHING)
    monitor = objects["ServiceMonitor/store"]
    wanted = monitor["spec"]["selector"]["matchLabels"].items()
    services = [one for one in objects.values() if one["kind"] == "Service"]
    (service,) = [one for one in services if wanted <= one["metadata"]["labels"].items()]
    assert monitor["spec"]["endpoints"][0]["port"] in [port["name"] for port in service["spec"]["ports"]]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"


def test_all_pods_go_to_the_chosen_nodes(helm):
    found = pods(render(helm, **EVERYTHING))
    assert len(found) == 4
    for key in ("imagePullSecrets", "nodeSelector", "tolerations"):
        assert [pod[key] for pod in found] == 4 * [EVERYTHING[key]]


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"replicaCount": 5}, "replicaCount"),
        ({"replicas": -1}, "replicas"),
        ({"extraArgs": ["quota-backend-bytes=1"]}, "extraArgs"),
        ({"fullnameOverride": "1st.store"}, "begins with a letter"),
        ({"tls": {"memberSecret": "a"}}, "set both tls.memberSecret and tls.clientSecret"),
        ({"tls": {"memberSecret": "a", "clientSecret": "b", "issuerRef": {"name": "c"}}}, "have no effect"),
        ({"tls": {"issuerRef": {"kind": "Issuer"}}}, "set tls.issuerRef.name"),
        ({"backup": {"claim": "a", "s3": {"url": "s3://b"}}}, "not both"),
        ({"restore": {"file": "a.db"}}, "set both restore.claim and restore.file"),
        ({"restore": {"claim": "a", "file": "a.db"}}, "use helm install"),
    ],
)
def test_wrong_values_are_refused(helm, values, error):
    done = helm("template", "store", **values)
    assert done.returncode != 0
    assert error in done.stderr
