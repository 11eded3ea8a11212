"""`miniraft certs` changes only what it is asked to change."""

import errno
import os
import random
import re
import stat

import pytest
from cryptography import x509

from miniraft.certs import CertificateError
from miniraft.certs.hosts import LOCAL_HOSTS, CertificateNames, general_name
from miniraft.compose.certificates import issue
from tests.certs.files import certs, content, expires_soon, failed_renewal, read, without_syncs  # noqa: F401 (a fixture)
from tests.support.requirements import require

MEMBERS = ("n1", "n2", "client-side")
HOSTS = ("10.0.0.1", "10.0.0.2", "fd00::1", "a.example", "*.b.example")


def names_in(pem):
    names = CertificateNames(x509.load_pem_x509_certificate(pem))
    return names.common_name, set(names.hosts)


def access(directory):
    return {
        path.name: (path.stat().st_uid, path.stat().st_gid, path.stat().st_mode)
        for path in directory.glob("*")
    }


def files_of(holder):
    return [f"{holder}-server", f"{holder}-peer"] if holder in (*MEMBERS, "default") else [holder]


class RandomCommand:
    def __init__(self, chance):
        def some(choices):
            return chance.sample(choices, chance.choice((0, 0, 1, 2)))

        self.members = {name: some(HOSTS) for name in some(MEMBERS)}
        self.clients = some(("ada", "api-server"))
        self.user = chance.choice((None, None, None, "app", "root"))
        self.renews = chance.random() < 0.7
        self.new_keys = some(("n1", "client", "client-api-server"))[:1]
        self.words = [
            f"--member={name}={','.join(hosts)}".rstrip("=") for name, hosts in self.members.items()
        ]
        self.words += [f"--client={name}" for name in self.clients]
        self.words += [f"--new-key={name}" for name in self.new_keys]
        self.words += [f"--client-cn={self.user}"] if self.user else []
        self.words += ["--renew"] if self.renews else []
        self.words.append(f"--days={chance.choice((10, 10, 365))}")
        if not (self.members or self.renews or self.new_keys or self.clients or self.user):
            self.members = {"default": []}

    def check(self, before, after, warnings):
        holders = [*self.members, *(f"client-{name}" for name in self.clients)]
        named = {file for holder in holders for file in files_of(holder)}
        assert {name[:-4] for name in after} == {name[:-4] for name in before} | named
        replaced = {file for holder in self.new_keys for file in files_of(holder)}
        for file in {name[:-4] for name in before}:
            assert (before[f"{file}.key"] != after[f"{file}.key"]) == (file in replaced), file
            old, new = before[f"{file}.crt"], after[f"{file}.crt"]
            old_user, old_hosts = names_in(old)
            member = file.rpartition("-")[0]
            hosts = {member, *self.members[member], *LOCAL_HOSTS} if self.members.get(member) else old_hosts
            user = self.user if self.user and file == "client" else old_user
            is_due = expires_soon(old) or user != old_user or not hosts <= old_hosts
            is_meant = not self.members or file in (*named, "client")
            assert (new != old) == (file in replaced or (self.renews and is_meant and is_due)), file
            if new != old:
                assert names_in(new) == (user, hosts), file
                warning = warnings.partition(f" {file}.crt is no longer valid for ")[2].partition("\n")[0]
                assert set(warning.replace(",", "").split()) == old_hosts - hosts, file


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_random_commands_change_only_what_they_name(tmp_path, seed):
    chance = random.Random(seed)
    owner = ["--owner=1234:2345"] if os.geteuid() == 0 else []
    certs(tmp_path, "--member=n1=10.0.0.1,a.example", "--client-cn=app", "--days=10", *owner)
    (tmp_path / "n1-server.key").chmod(0o640)
    successes = 0
    for _ in range(25):
        step = RandomCommand(chance)
        print(*step.words)
        before, access_before = content(tmp_path), access(tmp_path)
        try:
            warnings = certs(tmp_path, *step.words)
        except CertificateError:
            assert step.new_keys or not step.renews
            assert content(tmp_path) == before
        else:
            step.check(before, content(tmp_path), warnings)
            successes += 1
        assert access_before.items() <= access(tmp_path).items()
    assert successes >= 10


@pytest.mark.parametrize("flag", ["--renew", "--new-key=n1"])
def test_a_renewal_in_the_wrong_directory_creates_no_ca(tmp_path, flag):
    with pytest.raises(CertificateError, match=r"has no certificates.*--out"):
        certs(tmp_path / "wrong", flag)
    assert not (tmp_path / "wrong").exists()


def test_a_renewal_does_not_bring_deleted_files_back(tmp_path):
    certs(tmp_path, "--member=n1", "--days=10")
    for path in (*tmp_path.glob("client.*"), *tmp_path.glob("*peer*")):
        path.unlink()
    certs(tmp_path, "--renew")
    assert set(content(tmp_path)) == {"ca.crt", "ca.key", "n1-server.crt", "n1-server.key"}


def test_a_client_that_cannot_be_renewed_does_not_hold_up_the_members(tmp_path):
    certs(tmp_path, "--member=n1", "--client=ada", "--days=10")
    (tmp_path / "client-ada.key").unlink()
    before = content(tmp_path)
    assert "client-ada.crt has no key file" in failed_renewal(tmp_path)
    assert content(tmp_path)["n1-peer.crt"] != before["n1-peer.crt"]


def test_a_faulty_client_that_is_not_due_is_only_a_warning(tmp_path):
    certs(tmp_path, "--member=n1", "--client=ada")
    (tmp_path / "client-ada.key").unlink()
    assert "client-ada.crt has no key file" in certs(tmp_path, "--renew")


@pytest.mark.parametrize("words", ["--renew", "--new-key=client-guest"])
def test_a_certificate_keeps_the_length_of_its_life(tmp_path, words):
    certs(tmp_path, "--member=n1")
    certs(tmp_path, "--client=guest", "--days=1")
    old = read(tmp_path, "client-guest")
    certs(tmp_path, words)
    new = read(tmp_path, "client-guest")
    assert new.serial_number != old.serial_number
    assert len({each.not_valid_after_utc - each.not_valid_before_utc for each in (old, new)}) == 1


def test_adding_a_client_creates_nothing_else(tmp_path):
    certs(tmp_path, "--member=n1")
    before = content(tmp_path)
    certs(tmp_path, "--client=ada")
    assert content(tmp_path).keys() - before.keys() == {"client-ada.crt", "client-ada.key"}


def test_a_member_that_cannot_be_renewed_can_be_left_out(tmp_path):
    certs(tmp_path, "--member=n1", "--member=n2", "--client=ada", "--days=10")
    (tmp_path / "n2-peer.key").unlink()
    with pytest.raises(CertificateError, match="--member for each member that you do want, and --client"):
        certs(tmp_path, "--renew", "--days=10")
    certs(tmp_path, "--renew", "--member=n1", "--client=ada", "--days=365")
    assert not expires_soon(content(tmp_path)["n1-peer.crt"])
    assert not expires_soon(content(tmp_path)["client-ada.crt"])


def test_leaving_a_member_out_is_not_advised_for_a_faulty_client_crt(tmp_path):
    certs(tmp_path, "--member=n1", "--days=10")
    (tmp_path / "client.key").unlink()
    with pytest.raises(CertificateError, match=r"had to skip client\.crt") as error:
        certs(tmp_path, "--renew")
    assert "--member" not in str(error.value)


@pytest.mark.parametrize("file", ["n1-peer", "client"])
def test_a_needed_certificate_that_cannot_be_renewed_fails_the_command_after_the_others(tmp_path, file):
    certs(tmp_path, "--member=n1", "--member=n2", "--days=10")
    (tmp_path / f"{file}.key").unlink()
    with pytest.raises(CertificateError, match=f"had to skip {file}.crt;"):
        certs(tmp_path, "--renew", "--days=365")
    due = [name for name, pem in content(tmp_path).items() if name.endswith(".crt") and expires_soon(pem)]
    assert due == [f"{file}.crt"]


@pytest.mark.parametrize(
    ("missing", "words"), [("n1-peer.key", ["--member=n1"]), ("ca.key", []), ("ca.crt", [])]
)
def test_a_failed_run_says_if_it_has_renewed_nothing(tmp_path, missing, words):
    certs(tmp_path, "--member=n1", "--days=10")
    (tmp_path / missing).unlink()
    if missing == "ca.crt":  # then every certificate is skipped
        (tmp_path / "peer-ca.crt").unlink()
    before = content(tmp_path)
    with pytest.raises(CertificateError, match=r"[Nn]othing was renewed"):
        certs(tmp_path, "--renew", *words)
    assert content(tmp_path) == before


@pytest.mark.parametrize("words", ["--member=n2", "--renew --member=n1", "--client=ada", "--client-cn=root"])
def test_a_deleted_certificate_for_root_is_created_again_only_by_name(tmp_path, words):
    certs(tmp_path, "--member=n1")
    for file in tmp_path.glob("client.*"):
        file.unlink()
    certs(tmp_path, *words.split())
    assert (tmp_path / "client.crt").exists() == ("root" in words)


def test_a_renewal_names_a_certificate_of_which_only_the_key_is_left(tmp_path):
    certs(tmp_path)
    (tmp_path / "client.crt").unlink()
    assert "client.crt is missing" in certs(tmp_path, "--renew")
    assert certs(tmp_path, "--renew", "--client-cn=app") == ""
    assert names_in(content(tmp_path)["client.crt"]) == ("app", set())


def test_a_renewal_warns_of_a_ca_that_expires_soon_and_rewrites_nothing_in_vain(tmp_path):
    certs(tmp_path, "--ca-days=20")
    before = content(tmp_path)
    warnings = failed_renewal(tmp_path)
    assert re.findall(r"the CA (\S+) expires on .*#extend-a-ca", warnings) == [
        "ca.crt",
        "peer-ca.crt",
    ]
    assert content(tmp_path) == before


def test_a_renewal_warns_if_the_ca_cuts_it_short(tmp_path):
    assert certs(tmp_path, "--ca-days=100", "--days=10") == ""
    assert certs(tmp_path, "--renew", "--days=20") == ""
    assert "the CA ca.crt expires on" in certs(tmp_path, "--renew", "--days=365")
    assert certs(tmp_path, "--renew") == ""


def test_a_new_key_that_every_user_can_read_gets_a_warning(tmp_path):
    certs(tmp_path)
    assert certs(tmp_path, "--new-key=client") == ""
    (tmp_path / "client.key").chmod(0o644)
    assert "lets every user read it" in certs(tmp_path, "--new-key=client")


def test_the_advice_to_renew_names_the_hosts_that_would_be_dropped(tmp_path):
    certs(tmp_path, "--member=n1=a.example")
    with pytest.raises(CertificateError, match=r"--renew.*To keep a\.example"):
        certs(tmp_path, "--member=n1=b.example")


@pytest.mark.parametrize("name", ["10.0.0.5", "not a host"])
def test_an_unusable_dns_name_in_a_certificate_is_no_error(tmp_path, monkeypatch, name):
    with monkeypatch.context() as patch:  # as openssl would issue it
        patch.setattr(
            "miniraft.certs.issue.general_name",
            lambda host: x509.DNSName(name) if host == "odd" else general_name(host),
        )
        certs(tmp_path, "--member=n1=odd,a.example", "--days=10")
    assert certs(tmp_path, "--member=n1") == ""
    assert certs(tmp_path, "--renew", "--days=10") == ""
    assert names_in(content(tmp_path)["n1-peer.crt"]) == ("n1", {"n1", name, "a.example", *LOCAL_HOSTS})
    assert name in certs(tmp_path, "--renew", "--member=n1=a.example")
    assert names_in(content(tmp_path)["n1-peer.crt"]) == ("n1", {"n1", "a.example", *LOCAL_HOSTS})


@pytest.mark.parametrize("host", ["10.0.0.300", "10.0.1", "10.0.0.01", "10.0.0.1.", "1O.0.0.1"])
def test_a_mistyped_address_gets_a_warning(tmp_path, host):
    warnings = certs(tmp_path, f"--member=n1=10.0.0.1,::ffff:10.0.0.2,10.0.0.1.example,n1,{host}")
    assert (
        warnings
        == f"warning: {host} is not a valid IP address, so it is taken for a DNS name; check --member n1\n"
    )


def test_compose_renews_every_certificate_as_it_is(tmp_path):
    shared = tmp_path / "certs"
    certs(shared, "--member=n1=a.example", "--client-cn=app", "--client=ada", "--days=10")
    before = {name: names_in(pem) for name, pem in content(shared).items() if name.endswith(".crt")}
    old = content(shared)
    issue(shared, tmp_path / "keys", renew=True)
    after = content(shared)
    assert {name: names_in(after[name]) for name in before} == before
    assert {name for name in before if after[name] == old[name]} == {"ca.crt", "peer-ca.crt"}


def test_compose_renews_the_clients_too_before_it_fails_for_a_ca_that_is_due(tmp_path, capsys):
    shared = tmp_path / "certs"
    certs(shared, "--member=n1", "--client=ada", "--days=10", "--ca-days=20")
    old = content(shared)
    with pytest.raises(CertificateError, match=r"cannot extend ca\.crt"):
        issue(shared, tmp_path / "keys", renew=True)
    assert content(shared)["client-ada.crt"] != old["client-ada.crt"]
    assert "warning: the CA ca.crt expires" in capsys.readouterr().err


def test_a_refused_owner_leaves_no_directory(tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "chown", refuse)
    with pytest.raises(CertificateError, match="run as root"):
        certs(tmp_path / "certs" / "out", "--owner=1234:1234")
    assert list(tmp_path.iterdir()) == []


def test_another_user_cannot_take_a_key_from_its_owner(tmp_path, monkeypatch):
    certs(tmp_path, *(["--owner=1234:1234"] if os.geteuid() == 0 else []))
    before = content(tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)
    with pytest.raises(CertificateError, match="could not read the new one"):
        certs(tmp_path, "--new-key=default")
    assert content(tmp_path) == before


@pytest.mark.programs
def test_the_owner_gets_the_directories_that_hold_nothing_else(tmp_path):
    require(os.geteuid() == 0, "changing the owner of a file", "run the tests as root")
    certs(tmp_path / "certs" / "out", "--owner=1234:1234")
    certs(tmp_path / "later")
    certs(tmp_path / "later", "--owner=1234:1234")
    assert {(tmp_path / name).stat().st_uid for name in ("certs", "certs/out", "later")} == {1234}
    tmp_path.chmod(stat.S_IRWXU)
    assert "cannot enter" in certs(tmp_path, "--owner=1234:1234")
    assert tmp_path.stat().st_uid == 0


def test_a_new_key_replaces_nothing_unless_both_files_can_be_written(tmp_path, monkeypatch):
    def fill_the_disk(_handle):
        if free_files.pop() == 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    certs(tmp_path, "--member=n1")
    before, free_files = content(tmp_path), [0, 1]
    monkeypatch.setattr("miniraft.common.system.sync", fill_the_disk)
    with pytest.raises(CertificateError, match=r"cannot write .*client\.crt: No space"):
        certs(tmp_path, "--new-key=client")
    assert content(tmp_path) == before
