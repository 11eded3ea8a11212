"""Each drill with its likeliest wrong solutions, and then a right one. Others are in tests/kubernetes/.

They share one prepared cluster: a wrong solution is undone before the next, or is the beginning of it.
"""

import re
import shlex
import shutil
import sys

import pytest

from miniraft.learn.lab.drills.drill import all_drills
from tests.support.drills import MANIFEST, started
from tests.support.free_ports import free_port
from tests.support.real_etcd import real_binary
from tests.support.requirements import require_program
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SNAPSHOT = "cp1/opt/backup/etcd.db"
PKI = "cp1/etc/kubernetes/pki"


def test_every_drill_has_a_test():
    names = {name.replace("-", "_") for name, kind in all_drills().items() if not kind.needs_kubernetes}
    assert {name for name in names if f"test_{name}" not in globals()} == set()


def test_backup(tmp_path):
    with started("backup", tmp_path) as learner:
        wrong_ca = learner.drill("solution").replace("pki/etcd/ca.crt", "pki/ca.crt")
        learner.shell(wrong_ca, refused="certificate|no answer|deadline")
        learner.told("There is no file", "its own CA")
        learner.shell(f"cp cp1/var/lib/etcd/member/snap/db {SNAPSHOT}")
        learner.told("not a whole snapshot", "member/snap/db")
        learner.shell(f"cp cp1/opt/backup/last-week.db {SNAPSHOT}")
        learner.told("an older snapshot", "shop/search")

        learner.follow_the_solution()
        learner.solved()
        learner.etcdctl("del /registry/secrets --prefix")
        learner.etcdctl(f"snapshot save {SNAPSHOT}")
        learner.told("cp1 lacks 2 of the cluster's keys", "begin again")
        learner.shell(f"head -c 20000 {SNAPSHOT} > part; mv part {SNAPSHOT}")
        learner.told("not a whole snapshot")


def moved(learner, *places, to="etcd-restored"):
    """The changes that rename the data directory in some of its three places in the manifest."""
    text = (learner.directory / MANIFEST).read_text()
    lines = [re.search(f"{place}.*/var/lib/etcd\n", text)[0] for place in places]
    return [(line, line.replace("/var/lib/etcd\n", f"/var/lib/{to}\n")) for line in lines]


FLAG, MOUNT, HOST = "--data-dir=", "mountPath: ", " path: "


@pytest.mark.parametrize("tools", ["ours", pytest.param("etcd's", marks=pytest.mark.programs)])
def test_restore(tmp_path, tools):
    directory = real_binary("etcdutl").parent if tools == "etcd's" else None
    with started("restore", tmp_path, directory) as learner:
        assert learner.shell("sh -c 'command -v etcdutl'") == f"{directory or learner.site.tools}/etcdutl\n"
        learner.told("has not been restored elsewhere")
        learner.shell(
            f"etcdutl snapshot restore {SNAPSHOT} --data-dir cp1/var/lib/etcd", refused="not empty|in use"
        )
        with learner.edited(*moved(learner, HOST, to="too-early")):
            learner.told("not restored into cp1/var/lib/too-early")
        learner.told("has not been restored elsewhere")  # the one that etcd has made is no restored one

        learner.shell(f"etcdutl snapshot restore {SNAPSHOT} --data-dir cp1/var/lib/etcd-restored")
        learner.told("etcd uses cp1/var/lib/etcd, not cp1/var/lib/etcd-restored")
        for places in ([FLAG], [MOUNT, HOST], [FLAG, HOST]):
            with learner.edited(*moved(learner, *places)):
                learner.told("--data-dir=", "is in no volume", "an empty directory")
        with learner.edited(*moved(learner, FLAG, MOUNT)):
            learner.told("etcd uses cp1/var/lib/etcd, not", "hostPath")
        shutil.copy(learner.directory / MANIFEST, learner.directory / f"{MANIFEST}.bak")
        with learner.edited(*moved(learner, HOST)):
            learner.told("etcd.yaml.bak is used in place of etcd.yaml")
        (learner.directory / f"{MANIFEST}.bak").unlink()
        with learner.edited(*moved(learner, FLAG, MOUNT, HOST)):
            learner.solved()
        with learner.edited():  # as on a real node
            learner.shell(f"sed 's|path: /var/lib/etcd|&-restored|' {MANIFEST} > new; mv new {MANIFEST}")
            learner.solved()

        learner.told("etcd uses cp1/var/lib/etcd, not")
        shutil.rmtree(learner.directory / "cp1/var/lib/etcd-restored")
        learner.follow_the_solution()
        learner.solved()
        assert "shop/database" in learner.etcdctl("get /registry/secrets --prefix --keys-only")


def test_restore_by_hand_and_in_place(tmp_path):
    with started("restore", tmp_path) as learner:
        for key in ("secrets/shop/database", "secrets/shop/tls", "configmaps/shop/settings"):
            learner.etcdctl(f"put /registry/{key} '{learner.site.facts['keys'][f'/registry/{key}']}'")
        learner.told("written anew", f"Restore {SNAPSHOT} into a new directory")
        learner.etcdctl("del /registry/secrets --prefix")
        learner.shell(f"etcdutl snapshot restore {SNAPSHOT} --data-dir new")
        learner.shell("mv cp1/var/lib/etcd/member old; mv new/member cp1/var/lib/etcd/")
        learner.told("was replaced while etcd was running", "miniraft drill restart cp1")
        learner.drill("restart", "cp1")
        learner.solved()


def test_restore_without_a_data_directory_by_following_the_check(tmp_path):
    with started("restore", tmp_path) as learner:
        learner.drill("restart", "cp1")  # so that the accident is in the database, and not only in the log
        learner.shell("cp -R cp1/var/lib/etcd cp1/var/lib/copy")
        learner.told("has not been restored elsewhere", "For a hint: miniraft drill hint")
        learner.shell(f"etcdutl snapshot restore {SNAPSHOT}")
        learner.set_the_advised_host_path()
        learner.solved()


@pytest.mark.programs
def test_certificate(tmp_path):
    require_program("openssl")
    with started("certificate", tmp_path) as learner:
        learner.told("server.crt expired on")
        listed = learner.shell("kubeadm certs check-expiration")
        assert re.findall(r"(\S+) .*<invalid>", listed) == ["etcd-server"]
        solution = learner.drill("solution")
        for right, wrong, told in (
            ("$PKI/ca.", "$PKI/../ca.", "was signed by CN=kubernetes"),
            ("-extfile server.ext", "", "lacks the subject alternative name IP:127.0.0.1"),
            ("-days 365", "", "less than 90 days"),
        ):
            learner.shell(solution.replace(right, wrong))
            learner.told(told)
        learner.shell("sudo kubeadm certs renew etcd-server")
        learner.solved()
        learner.follow_the_solution()
        learner.solved()

        # The way that the member's log suggests: a new key as well
        maker = f"{shlex.quote(sys.executable)} -m miniraft.certs"
        learner.shell(f"{maker} --out {PKI}/etcd --member cp1=127.0.0.1")
        with learner.edited(("etcd/server.crt", "etcd/cp1-server.crt")):
            learner.told("exited with code 1", "key")
        with learner.edited(("etcd/server.", "etcd/cp1-server.")):
            learner.solved()


def test_quota(tmp_path):
    with started("quota", tmp_path) as learner:
        learner.etcdctl("alarm disarm")
        learner.told("old revisions", "compacted")
        cp1 = learner.nodes["cp1"]
        put = f"{learner.drill('solution').splitlines()[1]}; head -c 900000 /dev/urandom | etcdctl put more"
        learner.shell(put, refused="database space exceeded")
        until(lambda: "NOSPACE" in learner.etcdctl("alarm list"))

        solution = learner.drill("solution")
        learner.shell(solution.replace("--cluster", "").replace("etcdctl alarm disarm", ""))
        learner.told("still large on cp2, cp3")
        learner.etcdctl("defrag --cluster")
        learner.told("until the alarm is disarmed")
        learner.etcdctl("del /reports/latest")  # a new revision, so that there is something to compact
        learner.follow_the_solution()
        learner.solved()
        learner.etcdctl("put greeting hello")

        learner.etcdctl("del /registry/secrets --prefix")
        learner.told("lacks 2 of the cluster's keys")
        cp1.manifest.write_text(cp1.manifest.read_text().replace("bytes=8388608", "bytes=83886080"))
        learner.told("The quota of cp1 has changed")


def test_maintenance(tmp_path):
    with started("maintenance", tmp_path) as learner:
        lost, the_learner = (learner.site.facts[role] for role in ("lost", "learner"))
        voter = next(node for name, node in learner.nodes.items() if name not in ("cp1", lost, the_learner))
        learner.told("stop one of them")
        voter.manifest.rename(voter.root / "etcd.yaml")
        learner.told("no majority", "of 4 voting members it needs 3, but has only 2 running", "Put back")
        (voter.root / "etcd.yaml").rename(voter.manifest)
        learner.follow_the_solution()
        learner.solved()

        # Another right way: with five votes, any member may stop.
        back = learner.nodes[the_learner].manifest
        (back.parent.parent / back.name).rename(back)
        learner.told("stop one of them")
        learner.etcdctl(f"member promote {learner.member_id(the_learner)}", until_done=True)
        until(lambda: "true" not in learner.etcdctl("member list", node=the_learner))
        voter.manifest.unlink()
        learner.solved()

        learner.etcdctl("del /registry/secrets --prefix", until_done=True)
        learner.told("lacks 2 of the cluster's keys")
        learner.etcdctl(f"member remove {learner.member_id(lost)}", until_done=True)
        learner.told("A member was removed")


def test_replace_member(tmp_path):
    with started("replace-member", tmp_path) as learner:
        cp4 = learner.nodes["cp4"]
        steps = re.split('(?=echo "Change one line|echo "A promotion)', learner.drill("solution"))
        tell_the_cluster, start_the_member, promote = steps

        def wipe():
            cp4.manifest.unlink()
            learner.container("cp4")
            shutil.rmtree(cp4.data)

        shutil.copy(cp4.root / "root/etcd.yaml", cp4.manifest)
        learner.told("still lists cp3")
        wipe()
        learner.shell(tell_the_cluster)
        learner.told("etcd does not run on cp4")
        shutil.copy(cp4.root / "root/etcd.yaml", cp4.manifest)
        verdict = learner.drill("check", code=1).partition("Not solved.")[2]
        assert verdict.startswith("\ncp4 was started as a cluster of its own. Stop it,")
        assert len(verdict.split()) < 40
        wipe()
        learner.shell(start_the_member)
        learner.told("cp4 is a learner", "Promote")
        learner.shell(re.search("export ETCDCTL_ENDPOINTS=.*\n", tell_the_cluster)[0] + promote)
        learner.solved()

        wipe()
        learner.shell(tell_the_cluster.replace("cp3", "cp4").replace(" --learner", ""))
        learner.shell(start_the_member)
        learner.solved()


def test_lost_majority(tmp_path):
    with started("lost-majority", tmp_path) as learner:
        learner.told("of 3 voting members it needs 2, but has only 1 running", "The hints lead to")
        learner.etcdctl("snapshot save --consistency=s now.db")
        learner.drill("restart", "cp1")  # from now on it serves no client
        learner.told("no majority")
        learner.shell("etcdutl snapshot restore cp1/opt/backup/last-week.db --data-dir cp1/var/lib/old")
        with learner.edited(*moved(learner, HOST, to="old")):
            learner.told("lacks 2 of the cluster's keys", "newer than the backup")
        learner.shell("etcdutl snapshot restore now.db --data-dir cp1/var/lib/now")
        with learner.edited(*moved(learner, HOST, to="now")):
            learner.told("New members would look for cp1 at http://localhost:2380", "member update")
            learner.etcdctl(
                f"member update {learner.member_id('cp1')} --peer-urls={learner.nodes['cp1'].peer_url}"
            )
            learner.solved()

        learner.follow_the_solution()
        learner.solved()
        with learner.edited(("- etcd\n", "- etcd\n    - --force-new-cluster\n")):
            learner.told("--force-new-cluster is still in its manifest")


@pytest.mark.slow
def test_undo(tmp_path):
    with started("undo", tmp_path) as learner:
        learner.told("etcd lacks 3 keys")
        solution = learner.drill("solution")
        learner.shell(re.sub(r" --log \S+| --to-rev \d+", "", solution) + "wait")
        learner.told("shop/payments is missing", "only the log")
        shown = learner.shell(solution.replace(" --only-deleted", "") + "wait")
        learner.told("blog/admin was written after the accident")
        undo = re.findall(r"^  (.* revert .*)$", shown, re.MULTILINE)[-1]
        assert "with the same ETCDCTL_* variables" in shown
        (exports,) = re.findall(r"^ *export .*$", solution, re.MULTILINE)
        learner.shell(f"{exports}\n{undo} --yes")
        learner.follow_the_solution()
        learner.solved()


@pytest.mark.slow
def test_a_snapshot_that_is_served_in_the_background_ends_with_the_drill(tmp_path):
    port = free_port()
    with started("undo", tmp_path) as learner:
        learner.shell(f"""
            miniraft open /opt/backup/etcd.db --listen-client-urls=http://127.0.0.1:{port} &
            opened=$!
            until etcdctl --endpoints=127.0.0.1:{port} get a; do kill -0 $opened; sleep 0.1; done
            miniraft drill stop
            wait $opened
        """)


def test_rescue(tmp_path):
    with started("rescue", tmp_path) as learner:
        learner.told("miniraft rescue")  # the member's own last words
        learner.shell("etcdutl snapshot restore cp1/opt/backup/last-week.db --data-dir cp1/var/lib/old")
        with learner.edited(*moved(learner, HOST, to="old")):
            learner.told("shop/search is missing", "newer than the backup", "miniraft rescue --output")
        learner.follow_the_solution()
        with learner.edited(("/var/lib/etcd-restored", "/var/lib/old")):
            learner.told("set it to /var/lib/etcd-restored")  # and not to the damaged copy
        learner.solved()
