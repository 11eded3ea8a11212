"""One release on a real kubelet, from its install to its restore, with TLS, authentication and a writer.

After each step, the member list equals the pods, and every member has every acknowledged write. It takes ten
volumes of 1 GiB from the default storage class. With `-s`, it prints how long each step took.
"""

import base64
import re
import shlex
import time

import pytest

from tests.chart.namespace import CHART, POD_PATIENCE_SECONDS
from tests.chart.release import Release

PASSWORD = "two words: $HOME"
# Prints the certificates that a member shows on its two ports.
SHOW_CERTIFICATES = """
import socket, ssl
context = ssl.create_default_context(cafile="/certs/client/ca.crt")
context.load_cert_chain("/certs/member/tls.crt", "/certs/member/tls.key")
for port in 2379, 2380:
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="etcd") as tls:
        print(ssl.DER_cert_to_PEM_cert(tls.getpeercert(True)), end="")
"""
GET_PAGE = "import urllib.request as r; print(r.urlopen(open('/tmp/link').read().strip()).read().decode())"


@pytest.fixture(scope="module")
def release(namespace):
    """Both tests use one release, because the volumes are not enough for two."""
    namespace.kubectl("label", "namespace", namespace.name, "pod-security.kubernetes.io/enforce=restricted")
    namespace.kubectl("create", "secret", "generic", "root", f"--from-literal=password={PASSWORD}\n")
    # A Service of this name would give the pods variables that look like flags.
    release = Release(namespace, "etcd", auth={"rootPasswordSecret": "root"})
    install(release)
    return release


def test_an_install_takes_writes_and_goes_on_after_a_pod_is_deleted(release):
    ids = release.ids
    release.namespace.kubectl("delete", "pod", "etcd-0", "--grace-period=1")
    assert release.settle(3) == ids


@pytest.mark.timeout(3600)
def test_the_life_of_a_release(release):
    for step in (
        scale,
        kill_all_pods,
        upgrade_the_values,
        log_in_as_an_application,
        renew_the_certificate,
        install_on_the_kept_volumes,
        restore_from_a_backup,
        lose_the_restored_volume,
    ):
        began = time.monotonic()
        release = step(release) or release
        print(f"{step.__name__}: {time.monotonic() - began:.0f} s")


def install(release):
    notes = release.helm("install")
    commands = [shlex.split(line)[1:] for line in notes.splitlines() if line.startswith("  kubectl ")]
    outputs = [release.namespace.kubectl(*command) for command in commands]
    assert outputs[1:] == ["OK\n", "greeting\nhello\n"]
    release.start_writer()
    release.settle(3)
    _check_authentication(release)


def scale(release):
    """The second time, the fourth and the fifth pod find the volumes of removed members."""
    ids, containers = release.ids, release.containers()
    users = release.ask("etcd-0", "auth", "status")
    release.helm("upgrade", replicas=5)
    release.settle(5)
    release.helm("upgrade", replicas=3)
    assert release.settle(3) == ids
    assert release.ask("etcd-0", "auth", "status") == users  # with their revision
    release.namespace.kubectl("scale", "statefulset/etcd", "--replicas=5")
    assert release.settle(5).items() > ids.items()
    assert release.containers().items() > containers.items()
    release.namespace.kubectl("scale", "statefulset/etcd", "--replicas=1")
    release.settle(1)
    release.namespace.kubectl("scale", "statefulset/etcd", "--replicas=3")
    assert release.settle(3)["etcd-0"] == ids["etcd-0"]


def kill_all_pods(release):
    ids = release.ids
    release.namespace.kubectl("delete", "pods", *release.pods(), "--grace-period=1")
    assert release.settle(3) == ids


def upgrade_the_values(release):
    """The first member is frozen, so the last must not stop."""
    namespace, ids, secrets = release.namespace, release.ids, _secrets(release)
    namespace.create_claim("backups")
    containers = release.containers()
    release.signal("etcd-0", "STOP")
    release.helm(
        "upgrade",
        "--no-hooks",
        tls={"optionalClientCertificate": True},
        extraArgs=["--quota-backend-bytes=500000000"],
        backup={"claim": "backups", "schedule": "0 0 29 2 *"},
        view={"enabled": True},
    )
    release.wait_for_line("etcd-2", "it waits for etcd-0")
    release.wait_for_write()
    assert release.containers("etcd-1", "etcd-2").items() < containers.items()
    release.signal("etcd-0", "CONT")
    assert release.settle(3) == ids
    assert not containers.items() & release.containers().items()
    assert _secrets(release) == secrets
    assert '"dbSizeQuota":500000000' in release.ask("etcd-0", "endpoint", "status", "--write-out=json")
    page = namespace.until(
        lambda: (
            namespace.run("kubectl", "exec", "deployment/etcd-view", "--", "python", "-c", GET_PAGE).stdout
        ),
        "the page",
    )
    assert "<title>miniraft" in page


def log_in_as_an_application(release):
    manual = (CHART.parent / "docs" / "operating" / "helm.md").read_text()
    pattern = r'^ *(echo "\$SHOP_PASSWORD" \| )?kubectl exec (-i )?store-0 -- (etcdctl-py .*\bshop\b.*)'
    for echo, interactive, command in re.findall(pattern, manual, re.MULTILINE):
        words = [*shlex.split(command), "--dial-timeout=60s", "--command-timeout=60s"]
        stdin = "SHOP_PASSWORD\n" if echo else ""
        output = release.namespace.kubectl("exec", *interactive.split(), "etcd-0", "--", *words, stdin=stdin)
    assert output.endswith("OK\n")
    published = release.namespace.get("configmap", "etcd-ca-cert")["data"]
    assert published == {"ca.crt": base64.b64decode(_secrets(release)["etcd-client"]["ca.crt"]).decode()}
    done = release.log_in("https://etcd:2379", "shop", "SHOP_PASSWORD")
    assert done.stdout == "200 403 400\n", done.stderr


def renew_the_certificate(release):
    namespace, containers, old = release.namespace, release.containers(), _secrets(release)
    namespace.kubectl("delete", "secret", "etcd-member")
    release.helm("upgrade", view={"enabled": False})
    new = _secrets(release)
    assert [name for name in old if old[name] != new[name]] == ["etcd-member"]
    certificate = base64.b64decode(new["etcd-member"]["tls.crt"]).decode()

    def is_shown(pod):
        # A change to a pod makes the kubelet update its files now, and not within a minute or two.
        namespace.kubectl("annotate", "pod", pod, "--overwrite", f"looked-at={time.time()}")
        return release.exec(pod, "python", "-c", SHOW_CERTIFICATES).stdout == 2 * certificate

    for pod in containers:
        namespace.until(lambda pod=pod: is_shown(pod), f"{pod} to show the new certificate")
    release.settle(3)
    assert release.containers() == containers


def install_on_the_kept_volumes(release):
    """The writer goes on with the certificate that it has."""
    ids, ca = release.ids, _secrets(release)["etcd-ca"]
    _uninstall(release)
    assert "a restore never replaces data" in release.refusal("install", restore={"claim": "backups"})
    release.helm("install")
    assert release.settle(3) == ids
    assert _secrets(release)["etcd-ca"] == ca


def restore_from_a_backup(release):
    namespace, backed_up = release.namespace, release.acknowledged()
    namespace.kubectl("create", "job", "now", "--from=cronjob/etcd-backup")
    namespace.kubectl("wait", "--for=condition=Complete", "job/now", f"--timeout={POD_PATIENCE_SECONDS}s")
    logs = namespace.kubectl("logs", "--selector=job-name=now")
    restore, file = {"claim": "backups"}, re.findall(r"Saved and verified (/backups/\S+)", logs)[0]
    assert "a restore never replaces data" in release.refusal("upgrade", restore=restore)
    release.stop_writer()
    _uninstall(release)

    restored = Release(namespace, "restored", restore=restore)
    assert "NO BACKUPS" in restored.helm("upgrade", "--install")
    restored.start_writer(inherited=backed_up)
    restored.settle(3)
    assert restored.exec("restored-0", "cat", "data/restored-from").stdout == f"{file}\n"
    _check_authentication(restored)
    return restored


def lose_the_restored_volume(release):
    """The values still name the backup, which lacks the latest writes."""
    ids = release.ids
    release.helm("upgrade")
    release.namespace.kubectl("delete", "pvc/data-restored-0", "pod/restored-0")
    new_ids = release.settle(3)
    assert [name for name in ids if ids[name] != new_ids[name]] == ["restored-0"]


def _check_authentication(release):
    pod = f"{release.name}-1"
    assert "Authentication Status: true" in release.ask(pod, "auth", "status")
    assert release.ask(pod, "--user=root", f"--password={PASSWORD}", "get", "greeting") == "greeting\nhello\n"


def _secrets(release):
    found = release.namespace.get("secrets", "--selector=app.kubernetes.io/instance=etcd")["items"]
    return {secret["metadata"]["name"]: secret["data"] for secret in found}


def _uninstall(release):
    release.namespace.helm("uninstall", release.name)
    release.namespace.until(lambda: not release.pods(), "the pods to be gone")
