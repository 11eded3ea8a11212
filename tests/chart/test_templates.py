"""What the chart renders, and which values it refuses. Needs Helm, but no cluster."""

import json
import re
import shutil

import pytest
import yaml

from miniraft.common.version import RELEASE
from tests.chart.namespace import CHART
from tests.chart.rendering import render

EVERYTHING = {
    "tls": {"issuerRef": {"name": "mine", "kind": "ClusterIssuer"}, "extraHosts": ["etcd.example.com"]},
    "auth": {"rootPasswordSecret": "root"},
    "backup": {"s3": {"url": "s3://bucket/etcd", "secret": "aws", "caSecret": "s3-ca"}, "keep": 7},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "view": {"enabled": True},
    "imagePullSecrets": [{"name": "registry"}],
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
    "networkPolicy": {"enabled": True},
    "jobs": {
        "resources": {"limits": {"memory": "300Mi"}},
        "podLabels": {"mesh": False},
        "podAnnotations": {"inject": False},
        "serviceAccountName": "cloud",
    },
}
EVICTABLE = {"cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes": "tmp"}
OWN_SECRETS = "--set=tls.memberSecret=a,tls.clientSecret=b"


def templates(objects):
    """Returns the templates of all pods."""
    specs = [item["spec"].get("jobTemplate", item)["spec"] for item in objects.values() if "spec" in item]
    return [spec["template"] for spec in specs if "template" in spec]


def pods(objects):
    return [template["spec"] for template in templates(objects)]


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
    assert _mounted_secrets(objects) == {member["secretName"], client["secretName"], "root", "s3-ca"}
    assert not [name for name in objects if name.startswith("Secret/")]


def test_own_secrets_replace_the_generated_ones(helm):
    objects = render(helm, **EVERYTHING | {"tls": {"memberSecret": "a", "clientSecret": "b"}})
    assert _mounted_secrets(objects) == {"a", "b", "root", "s3-ca"}
    assert not [name for name in objects if name.startswith(("Secret/", "Certificate/"))]


def _mounted_secrets(objects):
    return {
        volume["secret"]["secretName"]
        for pod in pods(objects)
        for volume in pod["volumes"]
        if "secret" in volume
    }


def test_the_service_monitor_selects_only_the_service_with_the_metrics(helm):
    objects = render(helm, **EVERYTHING)
    monitor = objects["ServiceMonitor/store"]
    selector = monitor["spec"]["selector"]["matchLabels"].items()
    services = [item for item in objects.values() if item["kind"] == "Service"]
    (service,) = [service for service in services if selector <= service["metadata"]["labels"].items()]
    assert monitor["spec"]["endpoints"][0]["port"] in [port["name"] for port in service["spec"]["ports"]]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"


def test_etcds_alerts_select_the_job_by_default(helm):
    def relabelings(monitor=None, **values):
        objects = render(helm, OWN_SECRETS, serviceMonitor={"enabled": True} | (monitor or {}), **values)
        (spec,) = [item["spec"] for item in objects.values() if item["kind"] == "ServiceMonitor"]
        return spec["endpoints"][0].get("relabelings", [])

    default = {"action": "replace", "targetLabel": "job", "replacement": "store-etcd"}
    renaming = {"targetLabel": "job", "replacement": "mine"}
    assert relabelings() == [default]
    assert relabelings({"relabelings": [renaming]}) == [default, renaming], "the last rule wins"
    assert relabelings(fullnameOverride="shop-etcd") == [], "this job is selected already"
    refused = helm("template", "store", OWN_SECRETS, serviceMonitor={"relabelings": renaming})
    assert "relabelings" in refused.stderr


def test_all_pods_take_their_settings(helm):
    objects = render(helm, **EVERYTHING)
    found = pods(objects)
    assert len(found) == 4
    for key in ("imagePullSecrets", "nodeSelector", "tolerations"):
        assert [pod[key] for pod in found] == 4 * [EVERYTHING[key]]
    del objects["StatefulSet/store"]
    for job in templates(objects):
        labels = job["metadata"]["labels"]
        evictable = EVICTABLE if labels["app.kubernetes.io/component"] == "view" else {}
        assert (labels["mesh"], job["metadata"]["annotations"]) == ("false", evictable | {"inject": "false"})
        assert job["spec"]["serviceAccountName"] == "cloud"
        assert job["spec"]["containers"][0]["resources"] == EVERYTHING["jobs"]["resources"]


def test_the_web_ui_names_the_command_that_prints_its_link(helm):
    view = render(helm, **EVERYTHING)["Deployment/store-view"]["spec"]["template"]["spec"]["containers"][0]
    variables = {variable["name"]: variable["value"] for variable in view["env"]}
    ending = f" exec deployment/store-view -- cat {variables['MINIRAFT_LINK_FILE']}"
    assert variables["MINIRAFT_LINK_COMMAND"].endswith(ending)
    assert {"name": "tmp", "mountPath": variables["MINIRAFT_LINK_FILE"].rpartition("/")[0]} in view[
        "volumeMounts"
    ]
    assert view["command"][-1].endswith(">/dev/null"), "the output has the secret"


def _member_pod(helm, **values):
    return render(helm, OWN_SECRETS, **values)["StatefulSet/store"]["spec"]["template"]


def test_members_prefer_different_nodes_unless_they_require_them(helm):
    preferred, required = (
        f"{kind}DuringSchedulingIgnoredDuringExecution" for kind in ("preferred", "required")
    )
    pod = _member_pod(helm)
    soft = pod["spec"]["affinity"]["podAntiAffinity"]
    apart = {
        "topologyKey": "kubernetes.io/hostname",
        "labelSelector": {"matchLabels": pod["metadata"]["labels"]},
    }
    assert list(soft) == [preferred]
    assert soft[preferred][0] == {"weight": 100, "podAffinityTerm": apart}
    hard = _member_pod(helm, podAntiAffinityPreset="hard")["spec"]["affinity"]
    assert hard == {"podAntiAffinity": soft | {required: [apart]}}

    own = {"nodeAffinity": {"own": 1}, "podAntiAffinity": {required: [{"topologyKey": "rack"}]}}
    assert _member_pod(helm, affinity=own)["spec"]["affinity"] == own
    both = _member_pod(helm, affinity=own, podAntiAffinityPreset="hard")["spec"]["affinity"]
    assert both == own | {"podAntiAffinity": {required: [{"topologyKey": "rack"}, apart]}}


def test_the_autoscaler_may_delete_each_empty_dir_of_a_member(helm):
    pod = _member_pod(helm)
    (temporary,) = (volume["name"] for volume in pod["spec"]["volumes"] if "emptyDir" in volume)
    assert pod["metadata"]["annotations"] == dict.fromkeys(EVICTABLE, temporary)


def test_what_a_parent_of_bitnamis_charts_sets_holds_here_too(helm):
    shared = {"storageClass": "fast", "imageRegistry": "mirror.test", "imagePullSecrets": ["mirror"]}
    shared["compatibility"] = {"openshift": {"adaptSecurityContext": "auto"}}
    values = EVERYTHING | {"global": shared, "jobs": {}, "podSecurityContext": {"enabled": True}}
    values |= {
        "resources": {"limits": {"cpu": 1, "memory": "128Mi"}},
        "terminationGracePeriodSeconds": 2000000,
    }
    objects = render(helm, "--api-versions=security.openshift.io/v1", **values)
    members = objects["StatefulSet/store"]["spec"]
    assert members["volumeClaimTemplates"][0]["spec"]["storageClassName"] == "fast"
    assert repr(members["template"]["spec"]["terminationGracePeriodSeconds"]) == "2000000"
    for pod in pods(objects):
        (container,) = pod["containers"]
        assert container["image"] == f"mirror.test/miniraft:{RELEASE}"
        assert pod["imagePullSecrets"] == [{"name": "registry"}, {"name": "mirror"}]
        assert pod["securityContext"].keys() == {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}
        memory = "128Mi" if container["name"] == "miniraft" else "256Mi"
        assert container["resources"]["limits"] == {"cpu": 1, "memory": memory}


def test_what_renders_without_a_cluster_is_the_same_each_time(helm):
    assert render(helm, **EVERYTHING) == render(helm, **EVERYTHING)


TYPED = """
image: {repository: "host:5000/miniraft", tag: 20260101}
imagePullSecrets: [registry]
autoCompactionRetention: 24
extraEnv: [{name: A, value: 2000000}, {name: B, value: false}]
podLabels: {tier: 1}
podAnnotations: {scrape: true}
nodeSelector: {ssd: true}
tolerations: [{key: a, value: 1}]
service: {type: NodePort, port: 443, nodePort: 30379, annotations: {idle: 3600}}
backup: {claim: backups, keep: 1000000}
global: {imageRegistry: mirror.test}
"""
SET = (
    "global.imageRegistry=mirror.test",
    "image.repository=host:5000/miniraft,image.tag=20260101,imagePullSecrets={registry}",
    "autoCompactionRetention=24,podLabels.tier=1,podAnnotations.scrape=true,nodeSelector.ssd=true",
    "extraEnv[0].name=A,extraEnv[0].value=2000000,extraEnv[1].name=B,extraEnv[1].value=false",
    "tolerations[0].key=a,tolerations[0].value=1,backup.claim=backups,backup.keep=1000000",
    "service.type=NodePort,service.port=443,service.nodePort=30379,service.annotations.idle=3600",
)


def test_values_mean_what_was_typed(helm):
    objects = render(helm, OWN_SECRETS, text=TYPED)
    assert objects == render(helm, OWN_SECRETS, *(f"--set={setting}" for setting in SET))
    template, service = objects["StatefulSet/store"]["spec"]["template"], objects["Service/store"]
    pod, member = template["spec"], template["spec"]["containers"][0]
    assert member["image"] == "host:5000/miniraft:20260101"
    assert "--auto-compaction-retention=24" in member["args"]
    assert member["env"][-2:] == [{"name": "A", "value": "2000000"}, {"name": "B", "value": "false"}]
    assert template["metadata"]["labels"]["tier"] == "1"
    assert template["metadata"]["annotations"] == EVICTABLE | {"scrape": "true"}
    assert (pod["nodeSelector"], pod["tolerations"]) == ({"ssd": "true"}, [{"key": "a", "value": "1"}])
    assert pod["imagePullSecrets"] == [{"name": "registry"}]
    assert service["metadata"]["annotations"] == {"idle": "3600"}
    assert service["spec"]["ports"] == [
        {"name": "client", "port": 443, "targetPort": "client", "nodePort": 30379}
    ]
    (backup,) = pods({"": objects["CronJob/store-backup"]})[0]["containers"]
    assert backup["command"][-1] == "--keep=1000000"
    assert backup["env"][0]["value"] == "https://store.apps.svc.cluster.local:443"


def test_values_may_be_missing_as_after_null_or_reuse_values(helm):
    optional = yaml.safe_load((CHART / "values.yaml").read_text()).keys() - {"tls"}
    optional -= set(json.loads((CHART / "values.schema.json").read_text())["required"])
    objects = render(helm, OWN_SECRETS, **dict.fromkeys(optional))
    assert objects.keys() == render(helm, OWN_SECRETS).keys()
    assert not re.search("<nil>|<no value>|null", json.dumps(objects))


def test_a_dependency_shares_no_name_with_its_parent(helm, tmp_path):
    parent = tmp_path / "parent"
    shutil.copytree(CHART, parent / "charts" / "miniraft")
    (parent / "Chart.yaml").write_text("{apiVersion: v2, name: parent, version: 1.0.0}")
    refusal = helm("template", "store", chart=parent, miniraft=EVERYTHING).stderr
    assert "set miniraft.fullnameOverride, to store-miniraft for a new release" in refusal
    objects = render(helm, chart=parent, miniraft=EVERYTHING | {"fullnameOverride": "store-miniraft"})
    assert {name.partition("/")[2][:14] for name in objects} == {"store-miniraft"}


def test_the_network_policy_lets_in_the_clients_and_the_charts_own_pods(helm):
    shop = {"namespaceSelector": {"matchLabels": {"team": "shop"}}}
    objects = render(helm, **EVERYTHING | {"networkPolicy": {"enabled": True, "clients": [shop]}})
    rules = {
        rule["ports"][0]["port"]: rule.get("from")
        for rule in objects["NetworkPolicy/store"]["spec"]["ingress"]
    }
    members = objects["StatefulSet/store"]["spec"]["selector"]
    own, clients = rules[2379]
    assert (clients, rules[2380], rules[2381]) == (shop, [{"podSelector": members}], None)
    job = objects["Job/store-root-password"]["spec"]["template"]["metadata"]["labels"]
    assert own["podSelector"]["matchLabels"].items() == job.items() & members["matchLabels"].items()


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
        ({"restore": {"file": "a.db"}}, "set restore.claim or restore.s3.url"),
        ({"restore": {"claim": "a"}}, "use helm install to restore"),
        ({"restore": {"s3": {"url": "s3://b/a.db"}}}, "use helm install to restore"),
        ({"restore": {"claim": "a", "file": "a.db", "s3": {"url": "s3://b/a.db"}}}, "not both"),
        ({}, "would replace them each time: set tls.issuerRef.name"),
        ({"tls": {"optionalClientCertificate": True}}, "set auth.rootPasswordSecret"),
        ({"image": {"repository": "host:5000/miniraft:1"}}, "in image.tag"),
        ({"image": {"repository": "bitnamilegacy/etcd"}}, "an image of miniraft"),
        ({"image": {"tag": 1.10}}, "put it in quotes"),
        ({"podLabels": {"app.kubernetes.io/name": "a"}}, "remove it from podLabels"),
        ({"service": {"nodePort": 30000}}, "needs service.type"),
        ({"networkPolicy": {"clients": [{"app": "shop"}]}}, "podSelector"),
    ],
)
def test_wrong_values_are_refused(helm, values, error):
    done = helm("template", "store", **values)
    assert done.returncode != 0
    assert error in done.stderr


@pytest.mark.parametrize(
    ("limit", "values", "expected_mib"),
    [
        (None, {}, []),
        ("512Mi", {}, [("REQUEST", 112), ("RESPONSE", 56)]),
        (1 << 30, {}, [("REQUEST", 340), ("RESPONSE", 170)]),
        ("537e6", {}, [("REQUEST", 112), ("RESPONSE", 56)]),
        ("200M", {}, [("REQUEST", 48), ("RESPONSE", 24)]),
        ("1.5Gi", {}, []),
        ("512Mi", {"extraArgs": ["--max-request-memory-bytes=9000000"]}, [("RESPONSE", 56)]),
        (
            "512Mi",
            {"extraEnv": [{"name": "ETCD_MAX_RESPONSE_MEMORY_BYTES", "value": 9 << 20}]},
            [("REQUEST", 112), ("RESPONSE", 9)],
        ),
    ],
)
def test_a_memory_limit_lowers_the_bounds_that_the_user_has_not_set(helm, limit, values, expected_mib):
    objects = render(helm, OWN_SECRETS, resources={"limits": {"memory": limit}}, **values)
    (members,) = [item for item in objects.values() if item["kind"] == "StatefulSet"]
    variables = members["spec"]["template"]["spec"]["containers"][0]["env"]
    assert [variable for variable in variables if "MEMORY" in variable["name"]] == [
        {"name": f"ETCD_MAX_{kind}_MEMORY_BYTES", "value": str(mib << 20)} for kind, mib in expected_mib
    ]


def test_the_manual_passes_no_password_in_the_arguments_of_kubectl():
    """The API server's audit log would have them, and so would the list of processes."""
    for page in (CHART.parent / "docs").rglob("*.md"):
        assert not re.findall(r"kubectl (?:exec|create secret) [^|\n]*PASSWORD.*", page.read_text()), page
