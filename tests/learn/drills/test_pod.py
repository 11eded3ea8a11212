"""What a manifest may start, and where its paths lead."""

import random

import pytest

from miniraft.learn.lab.drills.manifest import manifest_text
from miniraft.learn.lab.drills.pod import MAX_MANIFEST_BYTES, ManifestError, read_pod
from miniraft.learn.lab.drills.site import Site
from miniraft.server.config.load import read_command_line


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path.resolve() / "drill", "restore", 2379, 1)


def read(site, *changes):
    text = manifest_text(site.nodes[0], site.nodes)
    for change in changes:
        old, new = (
            text.replace("DATA", "/var/lib/etcd").replace("ROOT", f"{site.directory}/cp1") for text in change
        )
        assert old in text
        text = text.replace(old, new)
    return read_pod(text.encode(errors="surrogateescape"), site, site.nodes[0])


def flag(text):
    return ("- etcd\n", f"- etcd\n    - {text}\n")


@pytest.mark.parametrize(
    ("changes", "on_host", "is_mounted"),
    [
        ([], "cp1/var/lib/etcd", True),
        ([(" path: DATA", " path: DATA-new")], "cp1/var/lib/etcd-new", True),
        ([("dir=DATA", "dir=DATA/below")], "cp1/var/lib/etcd/below", True),
        ([("dir=DATA", "dir=/data"), ("mountPath: DATA", "mountPath: /data/")], "cp1/var/lib/etcd", True),
        ([(" path: DATA", " path: ROOTDATA-new")], "cp1/var/lib/etcd-new", True),
        ([("dir=DATA", "dir=ROOTDATA")], "cp1/var/lib/etcd", True),
        ([("mountPath: DATA", "mountPath: ROOTDATA")], "cp1/var/lib/etcd", True),
        ([("dir=DATA", "dir=DATA-new")], ".drill/containers/cp1/var/lib/etcd-new", False),
        ([("dir=DATA", "dir=../../../up")], ".drill/containers/cp1/up", False),
        ([("dir=DATA", "dir\n    - //two")], ".drill/containers/cp1/two", False),
        ([("    - --data-dir=DATA\n", "")], ".drill/containers/cp1/cp1.etcd", False),
    ],
)
def test_the_member_gets_the_directory_that_a_container_would_see(site, changes, on_host, is_mounted):
    pod = read(site, *changes)
    assert read_command_line(pod.arguments).values["data-dir"] == str(site.directory / on_host)
    assert pod.unmounted == (() if is_mounted else ("data-dir",))


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (("- etcd\n", "- sh\n"), "nothing but etcd"),
        (("- etcd\n", "- miniraft\n    - cluster\n"), "not a valid flag"),
        (("client-urls=https://127.0.0.1", "client-urls=https://0.0.0.0"), "stays on this machine"),
        (("cp1=https://127.0.0.1", "cp1=https://cp1.invalid"), "--initial-cluster has"),
        (("cp1=https://127.0.0.1:2380", "cp1=https://127.0.0.1:2390"), "that port is not the drill's"),
        (flag("--listen-client-http-urls=unix://localhost:1"), "stays on this machine"),
        (flag("--config-file=etcd.yaml"), "--config-file cannot be used"),
        (flag("--discovery-srv=example.invalid"), "--discovery-srv cannot be used"),
        (flag("--discovery-endpoints=example.invalid:1"), "--discovery-endpoints cannot be used"),
        (flag("--log-outputs=log.txt"), "--log-outputs cannot be used"),
        (flag("--auth-token=jwt,priv-key=key.pem"), "--auth-token cannot be used"),
        (flag("--data-dri=x"), "did you mean --data-dir"),
        (flag("--name: cp1"), "one line of text"),
        (("    image:", "    env: [{name: ETCD_NAME, value: x}]\n    image:"), "no environment variables"),
        ((" path: DATA", " path: /srv/etcd"), "outside the drill"),
        ((" path: DATA", " path: DATA/../../../../.."), "outside the drill"),
        ((" path: DATA", " path: cp1/var/lib/new"), "must be absolute"),
        (("- hostPath:", "- hostpath:"), "`hostPath` of the volume etcd-data is missing"),
        (("      name: etcd-data", "      name: data"), "none of that name"),
        (("hostNetwork: true", "hostNetwork: false"), "hostNetwork"),
        (("kind: Pod", "kind: Deployment"), "no pod"),
        (("    - --name", "\t- --name"), "invalid YAML in line 26"),
        (("    - --name", "\t- --name"), "in line 26, indent with spaces"),
        (("status: {}", f"a: &a [{'1,' * 999}]\nb: [{'*a,' * 999}]"), "aliases expand"),
        (("status: {}", "a: &a [*a]"), "nested too deeply"),
        (("status: {}", "[1]: 2"), "a key must be text"),
        (("status: {}", "a: !!int \udcff"), "UTF-8"),
        (("status: {}", "#" * MAX_MANIFEST_BYTES), "more than 65536 bytes"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_wrong_manifest_is_refused_with_the_reason(site, change, said):
    with pytest.raises(ManifestError) as refused:
        read(site, change)
    assert said in str(refused.value)


def test_a_link_does_not_lead_out_of_the_drill(site, tmp_path):
    data = site.nodes[0].data
    data.mkdir(parents=True)
    (data / "link").symlink_to(tmp_path)
    for change in ((" path: DATA", " path: DATA/link"), flag("--wal-dir=DATA/link/wal")):
        with pytest.raises(ManifestError, match="outside the drill"):
            read(site, change)


def test_comments_and_layout_mean_nothing(site):
    assert read(site, ("status: {}", "# mine\nstatus:  {}")).spec == read(site).spec
    assert read(site, ("cpu: 100m", "cpu: 200m")).spec != read(site).spec


@pytest.mark.parametrize(
    "changes",
    [
        [(" path: DATA", " path: DATA\t")],
        [(" path: DATA", " path:\tDATA\t# restored")],
        [("hostNetwork: true", "hostNetwork: y")],
        [("mountPath: DATA", "mountPath: &data DATA"), (" path: DATA", " path: *data")],
        [("  hostNetwork: true", "  <<: {hostNetwork: true}")],
        [(" path: DATA", " path: /var/lib/old\n      path: DATA")],
        [("status: {}\n", "status: {}\n---\n")],
        [("status: {}\n", "status: {}\n---\nkind: [\n")],
        [("\n", "\r\n")],
    ],
    ids=repr,
)
def test_what_kubernetes_reads_alike_means_the_same(site, changes):
    assert read(site, *changes).spec == read(site).spec


@pytest.mark.parametrize("label", ["1: two", "on: 2027-13-45", "sign: ="])
def test_a_label_that_only_pythons_yaml_refuses_is_accepted(site, label):
    assert read(site, ("  labels:\n", f"  labels:\n    {label}\n")).arguments == read(site).arguments


def test_a_half_edited_manifest_raises_nothing_else(site):
    chance = random.Random(1)
    text = manifest_text(site.nodes[0], site.nodes).encode()
    refused = 0
    for _ in range(150):
        start = chance.randrange(len(text))
        typed = chance.choice((b"", b" ", b"\n", b"- ", b": ", b"[", b"\xff", b"\0", b"!!", b"~"))
        try:
            read_pod(
                text[:start] + typed + text[start + chance.choice((0, 2, 30, 9999)) :],
                site,
                site.nodes[0],
            )
        except ManifestError:
            refused += 1
    assert 50 < refused < 150
