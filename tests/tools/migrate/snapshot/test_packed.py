"""Backups in archives and directories."""

import bz2
import gzip
import io
import lzma
import tarfile
import zipfile

import pytest

from miniraft.etcd_files import packed
from miniraft.etcd_files.bolt.writer import write_database
from miniraft.etcd_files.snapshot.contents import SnapshotError
from miniraft.tools.migrate.etcdutl.commands import run
from tests.support.etcdctl import run_ours

_parts = []
write_database(_parts.append, [(b"key", ())], 5)
DATABASE = b"".join(_parts)


def zipped(files):
    with io.BytesIO() as data:
        with zipfile.ZipFile(data, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, content in files.items():
                archive.writestr(name, content)
        return data.getvalue()


def tarred(files):
    """A text as the content makes a symbolic link."""
    with io.BytesIO() as data:
        with tarfile.open(fileobj=data, mode="w") as archive:
            for name, content in files.items():
                member = tarfile.TarInfo(name)
                if isinstance(content, str):
                    member.type, member.linkname, content = tarfile.SYMTYPE, content, b""  # noqa: PLW2901
                member.size = len(content)
                archive.addfile(member, io.BytesIO(content))
        return data.getvalue()


def the_input(tmp_path, data):
    (tmp_path / "scratch").mkdir()
    (tmp_path / "backup").write_bytes(data)
    return packed.the_input(tmp_path / "backup", tmp_path / "scratch")


@pytest.mark.parametrize(
    "data",
    [
        DATABASE,
        gzip.compress(DATABASE),
        bz2.compress(DATABASE),
        lzma.compress(DATABASE),
        zipped({"etcd-snapshot-node-1700000000": DATABASE, "cluster.rkestate": b"{}"}),
        gzip.compress(tarred({"backups/today/full.gz": gzip.compress(DATABASE)})),
    ],
    ids=["plain", "gzip", "bzip2", "xz", "zip", "nested"],
)
def test_the_database_is_found(tmp_path, data):
    assert the_input(tmp_path, data).read_bytes() == DATABASE


def test_no_name_leads_out_of_the_scratch_directory(tmp_path):
    files = {
        "link": str(tmp_path),
        "link/through": b"x",
        "../../above": b"x",
        f"{tmp_path}/absolute": DATABASE,
    }
    assert the_input(tmp_path, tarred(files)).is_relative_to(tmp_path / "scratch")
    assert {path.name for path in tmp_path.iterdir()} == {"backup", "scratch"}


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (gzip.compress(bytes(3 << 20)), "unpacks to more than"),
        (zipped({str(number): b"" for number in range(11)}), "more than 10 files"),
        (zipped({"a": DATABASE, "b": DATABASE}), "holds 2 backups"),
        (zipped({"notes": b"text"}), "holds no snapshot"),
        (gzip.compress(DATABASE)[:-20], "cannot be unpacked"),
        (gzip.compress(gzip.compress(gzip.compress(gzip.compress(DATABASE)))), "in more than 3 archives"),
        (b"\x28\xb5\x2f\xfd", "zstd: unpack it first"),
    ],
    ids=range(7),
)
def test_what_is_refused(tmp_path, monkeypatch, data, cause):
    monkeypatch.setattr(packed, "MAX_UNPACKED_BYTES", 2 << 20)
    monkeypatch.setattr(packed, "MAX_FILES", 10)
    with pytest.raises(SnapshotError, match=cause):
        the_input(tmp_path, data)


def test_etcdutl_py_takes_a_directory_with_an_archive_and_leaves_nothing_behind(tmp_path, monkeypatch):
    for name in ("backups", "scratch"):
        (tmp_path / name).mkdir()
    monkeypatch.setattr(packed, "scratch_directory", lambda: tmp_path / "scratch")
    (tmp_path / "backups" / "one.zip").write_bytes(zipped({"snapshot": DATABASE}))
    done = run_ours("snapshot", "status", str(tmp_path / "backups"), "-w", "json", run=run)
    assert f'"totalSize":{len(DATABASE)}' in done.out.decode()
    assert not [*(tmp_path / "scratch").iterdir()]


@pytest.mark.parametrize("kind", [tarfile.GNUTYPE_LONGNAME, tarfile.XHDTYPE])
def test_a_huge_tar_header_is_refused(tmp_path, kind):
    header = tarfile.TarInfo("x")
    header.size, header.type = packed.MAX_TAR_HEADER_BYTES + 1, kind
    with (tmp_path / "backup.tar").open("wb") as file:
        file.write(header.tobuf(tarfile.GNU_FORMAT))
        # Some Pythons read a header in pieces, and would call a shorter file cut off before the limit.
        file.truncate(file.tell() + header.size)
    with pytest.raises(SnapshotError, match="headers have more than 32 MiB"):
        packed.unpacked(tmp_path / "backup.tar", tmp_path)


def test_the_contents_of_a_tar_file_do_not_count_as_headers(tmp_path, monkeypatch):
    monkeypatch.setattr(packed, "MAX_TAR_HEADER_BYTES", 10_000)
    (tmp_path / "backup.tar").write_bytes(tarred({"a": b"a" * 20_000, "b": b"b" * 20_000}))
    assert (packed.unpacked(tmp_path / "backup.tar", tmp_path) / "b").read_bytes() == b"b" * 20_000
