"""`doctor` with the variables of the chart's pod, on members with --statefulset. The test plays kubectl."""

import json
import re
import shutil
import subprocess
import sys

import pytest

from tests.support.patience import PATIENCE_SECONDS
from tests.support.statefulset import StatefulSet
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def doctor(pods, *flags, namespace="shop"):
    """Returns what doctor prints in db-0."""
    with pods.client(0) as client:
        (url,) = client.endpoints
    variables = {"MINIRAFT_POD_REVISION": "first", "POD_NAME": "db-0", "ETCDCTL_ENDPOINTS": url}
    variables |= {"ETCDCTL_CACERT": str(pods.ca_file)}
    if namespace:
        variables["MINIRAFT_POD_NAMESPACE"] = namespace
    command = [sys.executable, "-m", "tests.support.pod", "doctor", "--sample=0s", *flags]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.stdout, done.stderr
    assert not re.search("systemctl|--force-new-cluster|member (add|remove)", done.stdout)
    return done.stdout


def advice(pods, name, words, *flags):
    """Waits for the finding `name` with these words in its advice, and returns that."""

    def find():
        findings = json.loads(doctor(pods, "-w=json", *flags))["findings"]
        texts = (finding["advice"] for finding in findings if finding["name"] == name)
        return next((text for text in texts if words in text), None)

    return until(find, lambda: doctor(pods, *flags))


def test_a_member_and_then_a_majority_lose_their_volumes(tmp_path):
    with StatefulSet(tmp_path) as pods:
        pods.scale(3)
        pods.settle()
        with pods.client(0) as client:
            client.put("kept", "1")
        pods.kill(2)
        advice(pods, "unreachable", "describe pod db-2`")
        printed = doctor(pods)
        assert "kubectl --namespace shop exec -it db-0 -- env " in printed
        assert "miniraft doctor --lost=db-2" in printed
        under_older_chart = doctor(pods, namespace=None)
        assert "miniraft doctor --lost=db-2" in under_older_chart
        assert not re.search("exec -it|outside this container", under_older_chart)
        advice(pods, "unreachable", "recovery.md#replace-a-member, or on a dead node", "--lost=db-2")
        shutil.rmtree(pods.data(2))
        pods.start(2)
        pods.settle()

        pods.lose_volumes(1, 2)
        advice(pods, "no-leader", "force a new cluster from db-0", "--lost=db-1,db-2")
        pods.start(1, 2)
        assert "--lost" not in advice(pods, "no-leader", "helm-repairs.md#"), (
            "it is refused for a pod that runs"
        )
        (pods.data(0) / "force-new-cluster").touch()
        pods.stop(0)
        pods.start(0)
        pods.settle()
        with pods.client(2) as client:
            assert client.get("kept").text == "1"
        assert json.loads(doctor(pods, "-w=json"))["needs_action"] is False
