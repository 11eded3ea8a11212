"""The order of the destructive procedures, and what their commands must have, in every deployment."""

import re
from pathlib import Path

import pytest

from miniraft.common import procedures
from miniraft.common.deployment import Commands, Deployment, by_hand, for_pod, kubectl, under_compose
from miniraft.common.procedures import Stage, force_cluster, replace_member, rescue_or_restore
from tests.documentation.pages import headings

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
        text = f"{step.sentence} {step.command}"
        assert {stage for stage, words in ONLY_IN.items() if re.search(words, text)} <= {step.stage}, text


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


def test_each_recipe_is_in_the_manual():
    links = re.findall(r"(docs/\S+\.md)#([\w-]+)", Path(procedures.__file__).read_text())
    assert links
    for page, anchor in links:
        assert anchor in headings((Path(__file__).parents[2] / page).read_text())
