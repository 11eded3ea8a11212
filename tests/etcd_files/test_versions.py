"""Which of etcd's formats and releases are known."""

import pytest

from miniraft.etcd_files.versions import NewerFormatError, check_storage_version, parse_release


@pytest.mark.parametrize("stored", [b"3.8.0", b"3.10.0", b"4.0.0", b"10.0.0"])
def test_a_later_format_is_refused(stored):
    with pytest.raises(NewerFormatError, match=f"db has the format of etcd {stored.decode()}"):
        check_storage_version(stored, "db")


def test_the_known_ones_are_accepted():
    for stored in (None, b"", b"3.6.0", b"3.7.0"):
        check_storage_version(stored, "db")
    assert (parse_release("v3.4.23"), parse_release("3.7.0-rc.1")) == ((4, 23), (7, 0))


@pytest.mark.parametrize("text", ["3.3.9", "3.10.0", "3.5", "4.5.0"])
def test_an_unknown_release_is_refused(text):
    with pytest.raises(ValueError, match="is not a release of"):
        parse_release(text)
