"""docs/operating/from-bitnami.md on a real kubelet, under the writes of a client with a password.

They belong to `make test-chart-situations`, need what `situations.py` needs, and the real etcd. With `-s`,
they print for how long the writes stopped.
"""

import json
import re
import shlex
from pathlib import Path

import pytest

from tests.chart.manual import FROM_BITNAMI, follow, follow_manual, values_in
from tests.chart.release import Release
from tests.chart.situations import MISSING_IMAGE, namespace, node  # noqa: F401 (fixtures)
from tests.documentation.pages import procedure
from tests.support.real_etcd import real_binary

pytestmark = [pytest.mark.programs, pytest.mark.timeout(3600)]

OTHER_CHART = Path(__file__).with_name("other_chart")
PASSWORD = "of-root"
PATIENT = ("--dial-timeout=60s", "--command-timeout=60s")
ETCDCTL = ("exec", "shop-etcd-0", "--", "etcdctl", f"--user=root:{PASSWORD}", *PATIENT)


@pytest.fixture
def etcd(namespace, node):  # noqa: F811 (fixtures)
    """Three members of the real etcd, with the user `app`. Its values are the manual's, for miniraft."""
    node.build_etcd_image([real_binary(name) for name in ("etcd", "etcdctl", "etcdutl")], "real-etcd:test")
    persistence = {"storageClass": node.storage_class}
    values = {
        "image": "real-etcd:test",
        "persistence": persistence,
        "auth": {"rbac": {"rootPassword": PASSWORD}},
    }
    namespace.helm("install", "shop", OTHER_CHART, "--values=-", "--wait", stdin=json.dumps(values))
    for command in (
        f"user add root:{PASSWORD}",
        "user grant-role root root",
        "user add app:of-app",
        "role add app",
        "role grant-permission app readwrite written/ --prefix",
        "user grant-role app app",
        "auth enable",
    ):
        namespace.kubectl(*ETCDCTL, *command.split())
    release = Release(namespace, "shop-etcd", persistence={"size": "1Gi"} | persistence)
    release.values |= values_in(FROM_BITNAMI)
    release.helm_name = "shop"
    release.save_values()
    release.start_writer(login="app:of-app")
    release.wait_for_write()
    return release


def members(release):
    listed = json.loads(release.namespace.kubectl(*ETCDCTL, "member", "list", "--write-out=json"))["members"]
    return {member["name"]: (member["ID"], *member["peerURLs"]) for member in listed}


def check_moved(release, before, domain):
    assert release.settle(3) == {name: member_id for name, (member_id, _) in before.items()}
    domain = f"{domain}.{release.namespace.name}.svc.cluster.local"
    moved = {name: (member_id, f"https://{name}.{domain}:2380") for name, (member_id, _) in before.items()}
    release.namespace.until(lambda: members(release) == moved, "the new peer URLs")
    print(f"\nthe move: {release.longest_pause_seconds():.0f} s without writes")


def check_etcd_has_all(release):
    release.wait_for_write()
    acknowledged = release.acknowledged()
    stored = release.namespace.kubectl(*ETCDCTL, "get", "written/", "--prefix", "--keys-only").split()
    assert acknowledged <= set(stored)
    assert release.namespace.get("pod", "shop-etcd-0")["spec"]["containers"][0]["name"] == "etcd"


def test_the_move_and_the_way_back(etcd):
    kubernetes, before = etcd.namespace, members(etcd)
    service = kubernetes.get("service", "shop-etcd")
    assert "set fullnameOverride=shop-etcd" in etcd.refusal("upgrade", fullnameOverride="")
    assert "begins with a letter" in etcd.refusal("upgrade", fullnameOverride="1")
    refusal = etcd.refusal("upgrade", replicas=1, tls={}, auth={"rootPasswordSecret": "shop-etcd"})
    for step in ("annotate secret shop-etcd", "the key password", "replicas=3", "plaintextClients=true"):
        assert step in refusal
    follow_manual(etcd, "Prepare", FROM_BITNAMI)
    assert (kubernetes.home / "etcd.db").stat().st_size
    with pytest.raises(AssertionError, match="nothing else is in the way"):
        follow_manual(etcd, "Check your values", FROM_BITNAMI)
    assert kubernetes.get("service", "shop-etcd") == service
    etcd.wait_for_write()

    follow_manual(etcd, "Switch to miniraft", FROM_BITNAMI)
    check_moved(etcd, before, "shop-etcd-headless")
    assert kubernetes.get("service", "shop-etcd")["spec"]["clusterIP"] == service["spec"]["clusterIP"]

    etcd.stop_writer()
    etcd.start_writer(etcd.acknowledged(), login="app:of-app")
    etcd.wait_for_write()
    kubernetes.create_claim("backups", kubernetes.name)
    steps = procedure(FROM_BITNAMI, "If a member has run")
    after_backup = steps.index("kubectl logs job/last") + 1
    output = follow(etcd, " && ".join(steps[:after_backup]))
    file = re.search(r"Saved and verified /backups/(\S+)", output)[1]
    for step in steps[after_backup:]:
        follow(etcd, step.replace("BITNAMI_CHART", shlex.quote(str(OTHER_CHART))).replace("FILE", file))
    check_etcd_has_all(etcd)
    print(f"the way back: {etcd.longest_pause_seconds():.0f} s without writes")


def test_a_wrong_image_is_rolled_back_and_a_new_install_takes_the_volumes(etcd):
    """The second time, the pods have other host names and another user."""
    kubernetes, before = etcd.namespace, members(etcd)
    follow_manual(etcd, "Prepare", FROM_BITNAMI)
    kubernetes.kubectl("delete", "statefulset", "shop-etcd", "--cascade=foreground")
    assert "set fullnameOverride=shop-etcd" in etcd.refusal("upgrade", fullnameOverride="")
    etcd.refusal("upgrade", "--timeout=5s", image=MISSING_IMAGE)
    etcd.wait_for_state("shop-etcd-0", "ErrImageNeverPull")
    follow_manual(etcd, "If no member has run", FROM_BITNAMI)
    kubernetes.kubectl("rollout", "status", "statefulset/shop-etcd")
    check_etcd_has_all(etcd)

    etcd.stop_writer()
    etcd.start_writer(etcd.acknowledged(), login="app:of-app")
    etcd.wait_for_write()
    kubernetes.helm("uninstall", "shop", "--wait", "--cascade=foreground")
    etcd.helm("install", service={}, podSecurityContext={}, auth={})
    check_moved(etcd, before, "shop-etcd-members")


def test_what_would_lose_members_or_volumes_is_named_first(namespace):  # noqa: F811 (a fixture)
    release = Release(namespace, "shop-etcd", fullnameOverride="shop-etcd")
    release.helm_name = "shop"
    values = "image=none,replicaCount=0,auth.rbac.rootPassword=a,removeMemberOnContainerTermination=true"
    values += ",persistentVolumeClaimRetentionPolicy.whenDeleted=Delete"
    namespace.helm("install", "shop", OTHER_CHART, "--set", values)
    refusal = release.refusal("upgrade")
    assert "removeMemberOnContainerTermination=false" in refusal
    assert "whenDeleted=Retain" in refusal
    namespace.kubectl("set", "env", "statefulset/shop-etcd", "ETCD_DATA_DIR=/bitnami/etcd/elsewhere")
    assert '"With a snapshot"' in release.refusal("upgrade")
