"""The order of the destructive procedures, and what their commands must have, in every deployment."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from miniraft.certs import remedies
from miniraft.common import procedures
from miniraft.common.deployment import Commands, Deployment, by_hand, for_pod, kubectl, under_compose
from miniraft.common.procedures import Stage, force_cluster, replace_member, rescue_or_restore
from tests.documentation.pages import headings
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux

PROCEDURES = {
    **{f"replace: {each.name}": replace_member(Commands(each)) for each in Deployment},
    **{f"force: {each.name}": force_cluster(Commands(each)) for each in Deployment},
    "replace with etcdctl": replace_member(by_hand(member_id="3")),
    "replace with Compose": replace_member(under_compose(["n3"])),
    "replace with kubectl": replace_member(for_pod("db-0", [])),
    "force with etcdctl": force_cluster(by_hand()),
    "force with Compose": force_cluster(under_compose(["n1", "n3"], "n2")),
    "rescue": rescue_or_restore(),
}
# The words of a step show its stage, whatever it is labelled.
ONLY_IN = {
    Stage.STOP: r"\bstop\b",
    Stage.COPY: r"\b(copy|move|cp|mv)\b",
    Stage.ACT: r"force-new-cluster|member (remove|add)|\bstart\b|compose up|restore a backup",
    Stage.CHECK: r"\bcheck\b",
    Stage.DELETE: r"\bdelete\b|\brm -\w+ \S*data",
}


@pytest.mark.parametrize("steps", PROCEDURES.values(), ids=list(PROCEDURES))
def test_the_order_is_loss_stop_copy_act_check_delete(steps):
    assert re.search("gives up|loses|lacks", steps[0].sentence)
    expected = "LOSS STOP COPY ACT CHECK DELETE"
    if steps[1].sentence.startswith("follow docs/"):
        expected = "LOSS ACT"
    elif "cannot stay stopped, so no copy is kept" in steps[1].sentence:
        expected = "LOSS COPY CHECK DELETE"
    stages = [step.stage for step in steps]
    assert stages == sorted(stages)
    assert " ".join(stage.name for stage in dict.fromkeys(stages)) == expected
    for step in steps:
        text = re.sub(r"docs/\S+", "", f"{step.sentence} {step.command}")  # a page's name is no instruction
        assert {stage for stage, words in ONLY_IN.items() if re.search(words, text)} <= {step.stage}, text


@pytest.mark.parametrize("name", ["force with etcdctl", "force with Compose", "force: OTHER"])
def test_the_survivor_is_copied_before_anything_is_moved_or_forced(name):
    _, stop, copy, *_ = PROCEDURES[name]
    assert stop.stage is Stage.STOP
    assert copy.sentence.startswith("copy the survivor's data directory")


def test_the_place_of_the_commands_is_named_at_the_first_one():
    (step,) = (step for step in force_cluster(by_hand()) if by_hand().place in step.sentence)
    assert step.command == by_hand().add


# Each volume is a directory. The only command in the service `view` is the read.
FAKE_DOCKER = """
docker() (
    [ "$2" = run ] || exit 0
    shift 4
    [ "$1" = view ] && exit "$READ_EXIT_CODE"
    cd "$1" && shift && "$@"
)
"""


def files_after(steps, directory, read_exit_code=0):
    """Pastes the steps before the deletion, whether or not one fails. Returns the files in the volumes."""
    for name in ("n1", "n2"):
        (directory / name / "data").mkdir(parents=True)
        (directory / name / "data" / "wal").touch()
    script = FAKE_DOCKER + "\n".join(step.command for step in steps if step.stage < Stage.DELETE)
    variables = {"PATH": os.defpath, "READ_EXIT_CODE": str(read_exit_code)}
    subprocess.run(["sh", "-c", script], cwd=directory, env=variables, check=True, timeout=PATIENCE_SECONDS)
    return {str(path.relative_to(directory)) for path in directory.glob("*/*/*")}


@pytest.mark.real_time
@needs_linux("the image's mv is GNU's")
@pytest.mark.parametrize(("read_exit_code", "place"), [(0, "old-data"), (1, "data")])
def test_compose_moves_a_members_data_only_if_the_others_serve_a_read(tmp_path, read_exit_code, place):
    steps = replace_member(under_compose(["n1"]))
    assert files_after(steps, tmp_path, read_exit_code) == {f"n1/{place}/wal", "n2/data/wal"}


@pytest.mark.real_time
@needs_linux("the image's mv is GNU's")
def test_compose_keeps_a_copy_of_the_survivor_from_before_it_is_forced(tmp_path):
    files = files_after(force_cluster(under_compose(["n1"], "n2")), tmp_path)
    assert files == {"n1/old-data/wal", "n2/old-data/wal", "n2/data/wal", "n2/data/force-new-cluster"}


def test_rescue_comes_before_a_backup():
    assert procedures.RESCUE.index("miniraft rescue") < procedures.RESCUE.index("Restore a backup")


@pytest.mark.parametrize(
    ("url", "namespace"),
    [
        ("https://db-0.db-members.staging.svc.cluster.local:2380", "staging"),
        ("https://db-0.svc.svc.svc:2380", "svc"),
        ("https://db-0.db-members:2380", "YOUR_NAMESPACE"),
    ],
)
def test_kubectl_never_acts_on_the_current_namespace(url, namespace):
    assert kubectl([url], "get", "pods") == f"kubectl --namespace {namespace} get pods"


@pytest.mark.parametrize("module", [procedures, remedies])
def test_each_recipe_is_in_the_manual(module):
    links = re.findall(r"(docs/\S+\.md)#([\w-]+)", Path(module.__file__).read_text())
    assert links
    for page, anchor in links:
        assert anchor in headings((Path(__file__).parents[2] / page).read_text())
