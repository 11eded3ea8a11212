"""Where a member of the image keeps its data. A temporary directory stands for the container's root."""

from pathlib import Path

import pytest

from miniraft.datadir.layout import FORMAT, format_file, keyspace_file
from miniraft.server.config.checks import ConfigError, Warnings
from miniraft.server.config.container import Container
from miniraft.server.config.settings import ServerConfig

HOME = "var/lib/miniraft"
ETCD = "var/lib/etcd"
BITNAMI = "bitnami/etcd"


def write(file, content):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content)


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Returns the data directory and the causes of the warnings."""

    def run(*volumes, own=(), etcd=(), tmpfs=(), has_command=False, workdir=HOME, **settings):
        for name in (workdir, *volumes):
            (tmp_path / name).mkdir(parents=True, exist_ok=True)
        monkeypatch.chdir(tmp_path / workdir)
        mounts = [f"disk /{name} ext4 rw 0 0\n" for name in ("", *volumes)]
        mounts += [f"tmpfs /{name} tmpfs rw 0 0\n" for name in tmpfs]
        write(tmp_path / "proc/self/mounts", "".join(mounts).encode())
        for name in own:
            write(format_file(tmp_path / name), FORMAT.encode())
        for name in etcd:
            write(keyspace_file(tmp_path / name), bytes(16) + 0xED0CDAED.to_bytes(4, "little"))
        warnings = Warnings()
        container = Container(tmp_path)
        container.refuse_unread_config_file()
        config = container.place_data(ServerConfig(**settings), warnings, has_command=has_command)
        causes = [warning.fields["cause"] for warning in warnings]
        return [str(Path(config.data_dir).relative_to(tmp_path)), *causes]

    return run


@pytest.mark.parametrize("has_command", [False, True])
@pytest.mark.parametrize(
    ("volume", "data"),
    [
        (ETCD, f"{ETCD}/default.etcd"),
        ("default.etcd", "default.etcd"),
        ("bitnami", f"{BITNAMI}/data"),
        (f"{BITNAMI}/data", f"{BITNAMI}/data"),
        (f"{HOME}/data", f"{HOME}/data"),
        ("etcd-data", "etcd-data/default.etcd"),
    ],
)
def test_a_volume_is_used_when_it_is_new_and_when_it_has_data(start, volume, data, has_command):
    assert start(volume, has_command=has_command) == [data]
    assert start(HOME, volume, etcd=[data], has_command=has_command) == [data]
    assert start(HOME, volume, own=[data], has_command=has_command) == [data]


@pytest.mark.parametrize(
    ("data", "has_command"),
    [(f"{HOME}/data", False), (f"{BITNAMI}/data", False), (f"{HOME}/default.etcd", True)],
)
def test_older_data_of_etcd_does_not_hide_that_of_an_earlier_release(start, data, has_command):
    found = start(HOME, BITNAMI, ETCD, own=[data], etcd=[f"{ETCD}/default.etcd"], has_command=has_command)
    assert found == [data, "unused-data"]


def test_relative_directories_are_those_of_etcds_image(start):
    assert start(ETCD, data_dir="keys", wal_dir="log") == [f"{ETCD}/keys"]


def test_the_users_choice_stands(start, tmp_path):
    assert start(ETCD, data_dir=str(tmp_path / "mine")) == ["mine", "no-volume"]
    assert start(ETCD, "mine", workdir="mine", has_command=True) == ["mine/default.etcd"]


def test_data_on_no_volume_gets_one_warning(start, tmp_path):
    assert start() == [f"{HOME}/data", "no-volume"]
    assert start(tmpfs=[ETCD]) == [f"{ETCD}/default.etcd", "no-volume"]
    assert start(HOME, wal_dir=str(tmp_path / "log")) == [f"{HOME}/data", "no-volume"]
    assert start(ETCD, tmpfs=[HOME]) == [f"{ETCD}/default.etcd"]


def test_two_data_directories_are_refused(start):
    with pytest.raises(ConfigError, match=f"{BITNAMI}/data, .*{ETCD}/default.etcd"):
        start(BITNAMI, ETCD, etcd=[f"{BITNAMI}/data", f"{ETCD}/default.etcd"])


def test_a_member_does_not_start_empty_inside_a_data_directory(start):
    with pytest.raises(ConfigError, match=f"{ETCD} is a data directory"):
        start(ETCD, etcd=[ETCD])


def test_a_configuration_file_that_bitnamis_image_ignores_changes_nothing(start, tmp_path):
    without_file = start()
    write(tmp_path / "opt/bitnami/etcd/conf/etcd.conf.yml", b"name: a\n")
    assert start() == without_file


def test_a_configuration_file_for_bitnamis_image_is_not_ignored(start, tmp_path):
    write(tmp_path / "opt/bitnami/etcd/conf/etcd.yaml", b"name: a\n")
    with pytest.raises(ConfigError, match=r"etcd\.yaml would be ignored"):
        start()
