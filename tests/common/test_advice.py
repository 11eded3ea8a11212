"""A message carries its remedy as data, and each program says it in the words of its own user."""

import asyncio
import copy
import errno
import pickle
import re
from types import SimpleNamespace

import pytest

from miniraft.cli.failure import server_error
from miniraft.cli.options import gather
from miniraft.common.advice import Advice, OperatorTask, Setting, Words
from miniraft.common.urls import Reach, reach_of
from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.embed.trouble import words_for
from miniraft.errors import NoSpace, UnhealthyCluster
from miniraft.member.identity import stop_messages
from miniraft.member.identity.introduction import Introduction, Record
from miniraft.member.start.bootstrap import BootstrapError
from miniraft.server.config.load import load
from miniraft.server.config.remedies import with_remedy
from miniraft.server.start.bootstrap import bootstrap
from miniraft.server.start.force import Force
from miniraft.server.start.run import placement_for

EMBEDDED = words_for(listen="")
POD = ("--statefulset=store", "--name=store-0", "--initial-advertise-peer-urls=http://store-0.a.b.svc:1")


def words_of(*flags):
    return placement_for(load(flags, {}).config).words


def test_the_parts_survive_an_exception_a_sum_and_a_copy():
    error = ValueError("full: " + Advice("delete keys", Setting("--quota", ", or raise {}")) + ".")
    assert str(error) == "full: delete keys, or raise --quota."
    for text in (str(error), copy.deepcopy(str(error)), pickle.loads(pickle.dumps(str(error)))):
        assert Words({"--quota": "quota="}).render(text) == "full: delete keys, or raise quota=."
        assert Words({}).render(text) == "full: delete keys."


def test_a_flag_in_a_path_is_not_taken_for_advice(tmp_path):
    directory = tmp_path / "--data-dir {}"
    first = DataDirectory(directory)
    with pytest.raises(DataDirectoryError) as refused:
        DataDirectory(directory)
    first.release()
    assert str(refused.value).endswith("of its own with --data-dir")
    said = EMBEDDED.render(str(refused.value))
    assert said.startswith(f"{directory}: another process")
    assert said.endswith("of its own with folder=")


def test_nobody_is_told_of_a_flag_that_they_lack():
    text = with_remedy(OSError(errno.EROFS, "read-only"), "data")
    assert text.endswith("(mount the file system for writing, or correct --data-dir or --wal-dir)")
    assert EMBEDDED.render(text).endswith("(mount the file system for writing, or correct folder=)")


@pytest.mark.parametrize("message", [stop_messages.replaced, stop_messages.outnumbered, stop_messages.forked])
def test_each_user_replaces_a_member_in_their_own_way(message):
    text = message(Introduction(1, 2, "n2"), Introduction(1, 3, "n3"), ["http://n2:2380"])
    assert "etcdctl-py member remove 2" in text
    chart = words_of(*POD)
    assert "kubectl --namespace b delete pvc/data-store-0" in chart.render(text)
    for words in (chart, EMBEDDED):
        assert words.tasks[OperatorTask.REPLACE_MEMBER] in words.render(text)
        assert not re.search("--(?!namespace)[a-z]", words.render(text))
    assert "member remove" not in words_of("--self-heal").render(text)


@pytest.mark.parametrize(
    "message", [stop_messages.removed, stop_messages.replaced, stop_messages.outnumbered]
)
def test_a_second_procedure_is_a_link_to_the_deployments_recipe(message):
    text = message(Introduction(1, 2, "n2"), Introduction(1, 3, "n3"), ["http://n2:2380"])
    assert "--force-new-cluster" not in text
    assert text.endswith("recovery.md#recover-from-quorum-loss")
    assert words_of(*POD).render(text).endswith("helm-repairs.md#quorum-loss")


@pytest.mark.parametrize(("listed_id", "removals"), [(0, []), (7, ["7"])])
def test_a_removed_member_is_added_only_after_its_successor_is_removed(listed_id, removals):
    peer = Introduction(1, 3, "n3", records=(Record(3), Record(7)), expected_id=listed_id)
    text = stop_messages.removed(Introduction(1, 2, "n2"), peer, ["http://n2:2380"])
    assert re.findall(r"member remove (\w+)", text) == removals


@pytest.mark.real_time
def test_a_forced_start_without_data_names_the_file_for_whoever_has_no_flags(tmp_path):
    config = load(["--force-new-cluster"], {}).config
    directory = DataDirectory(tmp_path)
    with pytest.raises(BootstrapError, match=r"--force-new-cluster creates .* or omit the flag") as refused:
        asyncio.run(bootstrap(config, directory, None, None, force=Force.FLAG))
    directory.release()
    for words in (words_of(*POD), EMBEDDED):
        said = words.render(with_remedy(refused.value, "data"))
        assert said.startswith("the file force-new-cluster creates a cluster")
        assert "--" not in said


@pytest.mark.parametrize(
    ("variables", "command"),
    [
        ({}, "2. etcdctl-py defrag --cluster --command-timeout=30m"),
        ({"ETCDCTL_COMMAND_TIMEOUT": "9s"}, "2. ETCDCTL_COMMAND_TIMEOUT=30m etcdctl-py defrag --cluster"),
    ],
)
def test_a_printed_command_does_not_give_a_flag_beside_its_variable(variables, command):
    words = gather({}, SimpleNamespace(environment=variables)).words()
    assert command in [words.render(note).strip() for note in server_error(NoSpace()).notes]


def test_a_refused_addition_says_to_remove_a_lost_member_first():
    advice = " ".join(server_error(UnhealthyCluster()).notes)
    assert "remove it before you add its replacement" in advice
    assert "restore" not in advice.lower(), "that means `snapshot restore`"


@pytest.mark.parametrize(
    ("reach", "urls"),
    [
        (Reach.SOCKET, "unix://n1:1 unixs:///run/a.sock"),
        (Reach.LOOPBACK, "http://localhost:1 https://127.1.2.3:1 http://[::1]:1"),
        (Reach.UNSPECIFIED, "http://0.0.0.0:1 http://[::]:1"),
        (Reach.NETWORK, "http://10.0.0.1:1 http://127.0.0.1.example:1 http://localhost.example:1 nonsense"),
    ],
)
def test_where_a_url_leads(reach, urls):
    assert {reach_of(url) for url in urls.split()} == {reach}
