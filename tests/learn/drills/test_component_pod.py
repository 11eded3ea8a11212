"""What the manifest of a component of Kubernetes may start, and where its paths lead."""

import pytest

from miniraft.learn.lab.drills.component_pod import check_balancer, read_static_pod
from miniraft.learn.lab.drills.drill import all_drills
from miniraft.learn.lab.drills.manifest import component_text
from miniraft.learn.lab.drills.pod import ManifestError, program_of
from miniraft.learn.lab.drills.session import opened
from miniraft.learn.lab.drills.site import (
    API_SERVER,
    COMPONENTS,
    CONTROLLER_MANAGER,
    FORMAT,
    SCHEDULER,
    Site,
    load,
    write_json,
)


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path.resolve() / "my drill", "api-server", 2379, 1, version="v1.34.3")


def read(site, program, old="", new=""):
    text = component_text(site, site.nodes[0], program)
    assert old in text
    return read_static_pod(text.replace(old, new).encode(), site, site.nodes[0], program)


def with_flag(site, program, text):
    return read(site, program, f"- {program}\n", f"- {program}\n    - {text}\n")


@pytest.mark.parametrize("program", COMPONENTS)
def test_the_first_manifests_have_all_their_files_in_volumes(site, program):
    pod = read(site, program)
    assert (pod.unmounted, pod.obstacle) == ((), None)
    assert str(site.directory) not in pod.spec
    assert pod.host_paths
    assert all(path.is_relative_to(site.nodes[0].root) for path in pod.host_paths.values())


@pytest.mark.parametrize("drill_format", [1, FORMAT])
@pytest.mark.parametrize("root", ["", "{}"])
def test_a_file_is_named_as_on_the_node_or_as_on_this_machine(site, drill_format, root):
    site.format, cp1 = drill_format, site.nodes[0]
    flag = f"--etcd-cafile={root.format(cp1.root)}/etc/kubernetes/pki/etcd/ca.crt"
    pod = read(site, API_SERVER, "--allow-privileged=true", flag)
    assert (pod.unmounted, pod.host_paths["etcd-cafile"]) == ((), cp1.pki / "ca.crt")


def test_the_kubelet_of_an_earlier_release_gets_the_paths_that_it_knows(site):
    site.private.mkdir(parents=True)
    fields = {"drill": "api-server", "base_port": 2379, "node_count": 1, "cause": "address", "version": "v1"}
    write_json(site.private / "drill.json", fields)
    load(site.directory).save()
    old = load(site.directory)
    assert (old.cause, old.has_stand_ins) == ("address", False)
    assert f"--etcd-cafile={site.nodes[0].pki}/ca.crt" in component_text(old, old.nodes[0], API_SERVER)


@pytest.mark.parametrize("flag", ["--audit-log-path=/var/log/a", "--audit_log_path\n    - ../../var/log/a"])
def test_a_path_in_no_volume_stays_in_the_container(site, flag):
    pod = with_flag(site, API_SERVER, flag)
    assert pod.unmounted == ("audit-log-path",)
    assert f"--audit-log-path={site.scratch('kube-apiserver-cp1')}/var/log/a" in pod.arguments


def test_a_moved_volume_is_reached_under_its_path_in_the_container(site):
    pod = read(site, CONTROLLER_MANAGER, "/pki\n      type:", "/certs\n      type:")
    link = f"{site.scratch('kube-controller-manager-cp1')}/etc/kubernetes/pki/ca.crt"
    assert f"--root-ca-file={link}" in pod.arguments
    assert {str(link): target for link, target in pod.links.items()}[
        link
    ] == site.kubernetes.directory / "certs/ca.crt"


@pytest.mark.parametrize(
    ("program", "old", "new", "said"),
    [
        (SCHEDULER, "--bind-address=127.0.0.1", "--v=2", "use --bind-address=127.0.0.1"),
        (SCHEDULER, "--leader-elect=true", "--master=https://cp1.invalid", "--master cannot be used"),
        (SCHEDULER, "--leader-elect=true", "--config=more.yaml", "--config cannot be used"),
        (API_SERVER, "servers=https://127.0.0.1", "servers=https://cp1.invalid", "stays on this machine"),
        (API_SERVER, "servers=https://127.0.0.1", "servers=cp1.invalid", "stays on this machine"),
        (API_SERVER, "127.0.0.1:2379", "127.0.0.1:12379", "that port is not the drill's"),
        (API_SERVER, "/pki\n      type:", "/../../../..\n      type:", "outside the drill"),
    ],
)
def test_what_leads_out_of_the_drill_is_refused(site, program, old, new, said):
    with pytest.raises(ManifestError, match=said):
        read(site, program, old, new)


def test_the_balancer_stays_on_this_machine():
    check_balancer("  bind 127.0.0.1:1\n  default-server check\n  server cp1 localhost:2 check\n", {1, 2})
    with pytest.raises(ManifestError, match="not the drill's"):
        check_balancer("server cp2 127.0.0.1:6443", {1, 2})
    for line in ("bind *:6443", "server cp2 cp2.invalid:6443"):
        with pytest.raises(ManifestError, match="stays on this machine"):
            check_balancer(f"    {line}\n", {6443})


def test_a_file_belongs_to_the_pod_that_it_names_or_else_to_its_own_name(site):
    text = component_text(site, site.nodes[0], SCHEDULER).encode()
    assert program_of("copy", text, COMPONENTS) == SCHEDULER
    assert program_of("kube-scheduler.yaml", b"a: [", COMPONENTS) == SCHEDULER
    assert program_of("kube-scheduler.yaml", text, ()) == "etcd"


@pytest.mark.parametrize("name", [name for name, kind in all_drills().items() if kind.causes])
def test_only_the_solution_tells_the_cause(tmp_path, name):
    kind, texts, solutions = all_drills()[name], set(), set()
    for cause in kind.causes:
        site = Site(tmp_path, name, 2379, kind.node_count, {"replicas": 3}, cause=cause, version="v1.34.3")
        site.etcd_host_count = kind.etcd_host_count
        with opened(site, str) as drill:
            texts.add((drill.task(), *drill.hints()))
            solutions.add(drill.solution())
        site.private.mkdir(exist_ok=True)
        site.save()
        assert cause not in (site.private / "drill.json").read_text()
        assert load(tmp_path).cause == cause
    assert (len(texts), len(solutions)) == (1, len(kind.causes))
