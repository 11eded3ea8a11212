"""Lines of the kinds that courses and notes for the CKA exam teach. Each works, or says what to type instead.

The drill's ports are not the usual ones, so 2379 in a line must lead to the drill's member too.
`make test-drills` runs this file; test_command.py has a few such lines too.
"""

import re

import pytest

from miniraft.learn.lab.drills import control
from miniraft.local.launchers import write_launcher
from tests.support.drills import started

pytestmark = pytest.mark.slow

PKI = "/etc/kubernetes/pki/etcd"
MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
TLS = f"--cacert={PKI}/ca.crt --cert={PKI}/server.crt --key={PKI}/server.key"
SPACED = TLS.replace("=", " ")
VARIABLES = f"ETCDCTL_CACERT={PKI}/ca.crt ETCDCTL_CERT={PKI}/peer.crt ETCDCTL_KEY={PKI}/peer.key"
EXEC = "kubectl -n kube-system exec -it etcd-cp1 --"
SAVED = "/opt/backup/last-week.db"
_ONLY_THE_DRILL = """\
case "$* ${ETCDCTL_ENDPOINTS-} " in *:2379[!0-9]*) exit 9 ;; *127.0.0.1:[0-9]*) ;; *) exit 9 ;; esac"""

# What is typed, and a pattern for what it prints
WORK = (
    (
        "kubectl exec etcd-master -n kube-system -- sh -c "
        f'"ETCDCTL_API=3 etcdctl get / --prefix --keys-only --limit=10 {SPACED}"',
        r"etcd-cp1 stands in for etcd-master\n/registry/",
    ),
    (f'{EXEC} sh -c "ETCDCTL_API=3 {VARIABLES} \\\netcdctl endpoint health"', "is healthy"),
    (
        f'{EXEC} sh -c "{VARIABLES} etcdctl --endpoints=https://127.0.0.1:2379 '
        'snapshot save /var/lib/etcd/a.db"'
        "; sudo cp /var/lib/etcd/a.db /opt/backup/a.db; ls /opt/backup",
        r"(?m)^a\.db",
    ),
    (f"{EXEC} etcdctl {SPACED} --endpoints localhost:2379 member list -w table", r"started \| +cp1"),
    (
        f"k exec --namespace=kube-system pod/etcd-cp1 -c etcd -- "
        f"/bin/sh -ec 'etcdctl {TLS} get /registry/ --prefix --count-only -w fields'",
        '"Count" : [1-9]',
    ),
    (f"{EXEC} sh <<'END'\nexport ETCDCTL_API=3 {VARIABLES}\netcdctl endpoint status\nEND", "false"),
    (
        f"{EXEC} sh -c 'cd {PKI}; echo *; "
        "etcdctl --cert ./peer.crt --key peer.key --cacert ca.crt alarm list'",
        "ca.crt .*server.key",
    ),
    (
        f"{EXEC} sh -c 'etcdctl {TLS} snapshot save /tmp/b.db && etcdutl snapshot status /tmp/b.db'",
        "do not share /tmp/b.db",
    ),
    (f"sudo crictl exec $(sudo crictl ps -q --name etcd) etcdctl {TLS} member list", "started, cp1"),
    (f"sudo grep data-dir {MANIFEST}", "--data-dir=/var/lib/etcd"),
    (f"cat {MANIFEST} | grep -E 'cert-file|key-file|trusted-ca'", f"{PKI}/server.crt"),
    ("export ETCDCTL_API=3; etcdctl version", "version"),
    (
        f"ETCDCTL_API=3 etcdctl --endpoints=https://127.0.0.1:2379 {TLS} snapshot save /opt/before-reboot.db"
        "; ls cp1/opt",
        r"(?m)^before-reboot\.db",
    ),
    (
        f"sudo ETCDCTL_API=3 etcdctl --endpoints 'https://[127.0.0.1]:2379' {SPACED} endpoint health",
        "is healthy",
    ),
    (f"export ETCDCTL_ENDPOINTS=https://localhost:2379 {VARIABLES}; etcdctl member list", "started, cp1"),
    (f"etcdctl {TLS} get /registry/secrets/ --prefix --keys-only | head -1", "/registry/secrets/"),
    (f"ETCDCTL_API=3 etcdctl --write-out=table snapshot status {SAVED}", "TOTAL KEYS"),
    (f"sudo etcdutl --data-dir /var/lib/etcd-one snapshot restore {SAVED}", r"\ARestored [^\n]*\n\Z"),
    (
        f"ETCDCTL_API=3 etcdctl {TLS} --name=main --data-dir /var/lib/etcd-two --initial-cluster-token=again "
        "--initial-cluster=main=https://127.0.0.1:2380 --initial-advertise-peer-urls=https://127.0.0.1:2380 "
        f"snapshot restore {SAVED}",
        r"\nRestored [^\n]*\n\Z",
    ),
    ("sudo systemctl daemon-reload && sudo systemctl restart kubelet; crictl ps | grep etcd", "Running"),
    ("sudo kubeadm certs check-expiration | grep etcd-server", "etcd-ca"),
)
REFUSED = (
    ("kubectl exec etcd-cp1 -n kube-system etcdctl get / --prefix", "write -- before the command"),
    ("kubectl exec -it etcd-cp1 -- etcdctl version", "add: -n kube-system"),
    ("kubectl exec -n kube-system etcd-cp2 -- etcdctl version", "use one of etcd-cp1"),
    ("kubectl exec -n kube-system kube-apiserver-cp1 -- kube-apiserver -h", "exec for etcd's pods"),
    (f"{EXEC} etcdctl {TLS} snapshot save /opt/backup/c.db", "use a path below .*/var/lib/etcd"),
    (f"{EXEC} ETCDCTL_API=3 etcdctl version", "leave out the variables"),
    (f"{EXEC} etcd --version", "see: etcdctl version"),
    (f"{EXEC} cat {PKI}/ca.crt", "run it on the node"),
    (f"{EXEC} sh -c 'ls /var/lib/etcd'", "use ls on the node"),
    ("kubectl cp kube-system/etcd-cp1:/var/lib/etcd/a.db a.db", "cp the file from /var/lib/etcd"),
    ("kubectl get pods -n kube-system", "use crictl ps"),
    ("kubectl -n kube-system describe pod etcd-controlplane", f"use cat {MANIFEST}"),
    ("kubectl logs etcd-controlplane -n kube-system", r"use crictl logs \$"),
    ("service kube-apiserver stop", "move its file out of /etc/kubernetes/manifests"),
    ("sudo systemctl restart etcd", "static pods, see: crictl ps -a"),
    ("sudo chown -R etcd:etcd /var/lib/etcd", "leave this out"),
    ("sudo apt-get install -y etcd-client", "etcdctl is here"),
    (f"etcdctl {TLS} cluster-health", "Use: etcdctl-py endpoint health"),
    ("ssh controlplane", "as in: ssh cp1"),
)


@pytest.fixture(scope="module")
def learner(tmp_path_factory):
    with started("backup", tmp_path_factory.mktemp("course")) as learner:
        # If the terminal fails to divert a line, it still must not reach this machine's etcd or packages.
        etcdctl = learner.site.tools / "etcdctl"
        etcdctl.write_text(etcdctl.read_text().replace("exec ", f"{_ONLY_THE_DRILL}\nexec ", 1))
        write_launcher(learner.site.tools / "apt-get", ["false"])
        yield learner


@pytest.mark.parametrize(("typed", "printed"), WORK, ids=range(len(WORK)))
def test_a_line_works(learner, typed, printed):
    said = learner.shell(typed)
    assert re.search(printed, said), said


@pytest.mark.parametrize(("typed", "advice"), REFUSED, ids=range(len(REFUSED)))
def test_a_line_says_what_to_type_instead(learner, typed, advice):
    learner.shell(typed, refused=advice)


def test_the_pod_has_the_volumes_of_its_manifest_and_needs_to_run(learner):
    with learner.edited(("      path: /var/lib/etcd\n", "      path: /var/lib/etcd-other\n")):
        learner.shell(f"{EXEC} etcdutl snapshot restore /var/lib/etcd/none.db", refused="etcd-other/none.db")
    with learner.edited(("kind: Pod", "kind: None")):
        assert control.ask(learner.site)["cp1"].pid is None
        learner.shell(f"{EXEC} etcdctl version", refused="type etcdctl or etcdutl on the node")
