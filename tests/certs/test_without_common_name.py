"""`miniraft certs --no-common-name`, for clients that log in with a password."""

import pytest

from miniraft.certs import CertificateError
from tests.certs.files import certs, content, read, without_syncs  # noqa: F401


def subject(directory, file):
    return read(directory, file).subject.rfc4514_string()


def test_only_the_named_client_gets_no_common_name(tmp_path):
    assert certs(tmp_path, "--member=n1", "--client=patroni", "--no-common-name") == ""
    assert subject(tmp_path, "client-patroni") == "O=client-patroni"
    assert subject(tmp_path, "client") == "CN=root"
    assert subject(tmp_path, "n1-server") == "CN=n1"
    assert certs(tmp_path, "--member=n1", "--client=patroni", "--no-common-name") == ""


@pytest.mark.parametrize("flag", ["--renew", "--new-key=client-root"])
def test_its_successor_names_no_user_either(tmp_path, flag):
    certs(tmp_path, "--member=n1", "--client=root", "--no-common-name", "--days=5")
    old = read(tmp_path, "client-root")
    certs(tmp_path, flag, "--days=100")
    assert read(tmp_path, "client-root") != old
    assert subject(tmp_path, "client-root") == "O=client-root"


@pytest.mark.parametrize(
    ("first", "second", "warning"),
    [
        ([], ["--no-common-name"], "is for the user ada. To get a certificate without a common name"),
        (["--no-common-name"], [], "has no common name. To get a certificate for ada"),
    ],
)
def test_an_existing_certificate_of_the_other_kind_is_kept_with_a_warning(tmp_path, first, second, warning):
    certs(tmp_path, "--member=n1", "--client=ada", *first)
    before = content(tmp_path)
    assert warning in certs(tmp_path, "--member=n1", "--client=ada", *second)
    assert content(tmp_path) == before


def test_the_flag_needs_a_client(tmp_path):
    with pytest.raises(CertificateError, match="add --client NAME"):
        certs(tmp_path, "--member=n1", "--no-common-name")
    assert not content(tmp_path)
