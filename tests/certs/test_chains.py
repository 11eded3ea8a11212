"""Go's rules for certificate chains, in handshakes in memory. test_same_as_etcd.py compares with etcd."""

import ssl
from ipaddress import ip_address, ip_network
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from miniraft.certs import contexts
from miniraft.certs.chains import CLIENT, SERVER
from miniraft.server.tls.context import TlsLimits, TlsOptions, client_context, server_context
from tests.certs.chains import ANY, CA, DOMAIN, LOCALHOST, UNKNOWN_CRITICAL, WILDCARD, write_chain
from tests.server.tls.in_memory import shake_hands

LAST_CA = x509.BasicConstraints(ca=True, path_length=0)
FOR_MAIL = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.EMAIL_PROTECTION])
ONLY_ENCIPHERS = x509.KeyUsage(False, False, True, False, False, False, False, False, False)
LOOPBACK = x509.IPAddress(ip_network("127.0.0.0/8"))
CONSTRAINED_CA = (CA, x509.NameConstraints(None, [x509.DNSName("unrelated.test")]))


@pytest.fixture(scope="module")
def accepted_as(tmp_path_factory):
    """Returns the roles, of CLIENT and SERVER, in which a member accepts a chain."""
    own_cert, own_key, _ = write_chain(tmp_path_factory.mktemp("own"), leaf=())
    directory = tmp_path_factory.mktemp("other")

    def accepted_as(version="TLS1.3", **form):
        cert, key, root = write_chain(directory, **form)
        tls = TlsOptions(own_cert, own_key, root, True, limits=TlsLimits(max_version=version))
        ends = {
            CLIENT: (server_context(tls), presenting(ssl.PROTOCOL_TLS_CLIENT, cert, key)),
            SERVER: (presenting(ssl.PROTOCOL_TLS_SERVER, cert, key), client_context(tls)),
        }
        return {role for role in ends if is_verified(*ends[role])}

    return accepted_as


def presenting(protocol, cert, key):
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(cert, key)
    return context


def is_verified(server, client):
    try:
        shake_hands(server, client)
    except ssl.SSLCertVerificationError:
        return False
    return True


def permitting(tree, name):
    return {"root": (CA, x509.NameConstraints([LOCALHOST, tree], None)), "names": [name]}


def excluding(tree, name, issuer="root"):
    return {issuer: (CA, x509.NameConstraints(None, [tree])), "names": [name]}


def address(text):
    return x509.IPAddress(ip_address(text))


VALID = {
    "any-usage": {},
    "any-usage-in-tls-1.2": {"version": "TLS1.2"},
    "any-usage-of-intermediate": {"leaf": (), "middle": (CA, ANY)},
    "key-encipherment-only": {"leaf": (ONLY_ENCIPHERS,)},
    "longest-allowed-path": {"middle": (LAST_CA,)},
    "permitted-subdomain": permitting(DOMAIN, x509.DNSName("C.B.a.test")),
    "permitted-address": permitting(LOOPBACK, address("127.0.0.1")),
    "two-constrained-cas": {"root": CONSTRAINED_CA, "middle": CONSTRAINED_CA, "names": [WILDCARD]},
    "name-not-excluded": excluding(DOMAIN, x509.DNSName("c.a.test")),
}
INVALID = {
    "forged-leaf": {"forged": "middle"},
    "forged-intermediate": {"forged": "root"},
    "expired": {"of_leaf": {"days": (-2, -1)}},
    "expired-root": {"of_root": {"days": (-2, -1)}},
    "intermediate-not-yet-valid": {"of_middle": {"days": (1, 2)}},
    "for-mail": {"leaf": (FOR_MAIL,)},
    "root-for-mail": {"root": (CA, FOR_MAIL)},
    "issued-by-a-leaf": {"root": (x509.BasicConstraints(ca=False, path_length=None),)},
    "root-without-basic-constraints": {"root": (ANY,)},
    "root-may-not-sign": {"root": (CA, ONLY_ENCIPHERS)},
    "path-too-long": {"root": (LAST_CA,)},
    "unknown-critical-extension": {"root": (CA, UNKNOWN_CRITICAL)},
    "policy-required": {"middle": (CA, x509.PolicyConstraints(0, None))},
    "weak-hash": {"of_leaf": {"digest": hashes.SHA224}},
    "weak-rsa-key": {"of_root": {"new_key": lambda: rsa.generate_private_key(65537, 1024)}},
    "unknown-curve": {"of_root": {"new_key": lambda: ec.generate_private_key(ec.SECP256K1())}},
    "name-not-permitted": permitting(DOMAIN, x509.DNSName("cb.a.test")),
    "address-not-permitted": permitting(LOOPBACK, address("10.0.0.1")),
    "mail-not-permitted": permitting(x509.RFC822Name("a.test"), x509.RFC822Name("a@b.test")),
    "subject-not-permitted": permitting(x509.DirectoryName(x509.Name.from_rfc4514_string("O=a")), LOCALHOST),
    "name-excluded": excluding(x509.DNSName("B.a.test"), DOMAIN),
    "address-excluded": excluding(LOOPBACK, address("127.0.0.1")),
    "mapped-address-excluded": excluding(LOOPBACK, address("::ffff:127.0.0.1")),
    # OpenSSL alone would accept these.
    "wildcard-over-excluded": excluding(DOMAIN, WILDCARD) | {"leaf": ()},
    "dot-after-excluded": excluding(DOMAIN, x509.DNSName("b.a.test."), "middle") | {"leaf": ()},
    "excluded-by-upper-of-two-constrained-cas": excluding(DOMAIN, WILDCARD)
    | {"leaf": (), "middle": CONSTRAINED_CA},
    "excluded-by-lower-of-two-constrained-cas": excluding(DOMAIN, WILDCARD, "middle")
    | {"leaf": (), "root": CONSTRAINED_CA},
}


@pytest.mark.parametrize("form", VALID)
def test_a_chain_that_only_go_accepts_is_accepted(accepted_as, form):
    assert accepted_as(**VALID[form]) == {CLIENT, SERVER}


@pytest.mark.parametrize("form", INVALID)
def test_an_invalid_chain_is_refused(accepted_as, form):
    assert accepted_as(**INVALID[form]) == set()


@pytest.mark.parametrize("role", [CLIENT, SERVER], ids=["client", "server"])
def test_a_certificate_is_accepted_only_in_its_role(accepted_as, role):
    assert accepted_as(leaf=(x509.ExtendedKeyUsage([role]), ONLY_ENCIPHERS)) == {role}


def test_without_the_message_callback_only_unusual_certificates_are_refused(accepted_as, monkeypatch):
    monkeypatch.setattr(contexts, "_ssl", SimpleNamespace(_SSLContext=object))
    assert accepted_as(leaf=()) == {CLIENT, SERVER}
    assert accepted_as(leaf=(ANY,)) == set()


@pytest.mark.parametrize("form", INVALID)
def test_no_refusal_depends_on_seeing_the_certificate_message(accepted_as, monkeypatch, form):
    chain = {"leaf": ()} | INVALID[form]  # without the usage that makes OpenSSL refuse it anyway
    verdict = accepted_as(**chain)
    monkeypatch.setattr(contexts, "_on_message", lambda *_: None)
    assert accepted_as(**chain) == verdict


def test_a_member_that_asks_for_compressed_certificates_accepts_ours(tmp_path, monkeypatch):
    """Members up to 0.11.5 ask for them if their OpenSSL can compress, as Debian 13's can."""
    cert, key, root = write_chain(tmp_path)
    tls = TlsOptions(cert, key, root, True, client_cert_file=cert, client_key_file=key)
    server, client = server_context(tls), client_context(tls)
    monkeypatch.setattr(contexts, "_OP_NO_CERTIFICATE_COMPRESSION", 0)
    assert is_verified(server_context(tls), client)
    assert is_verified(server, client_context(tls))


def test_a_python_with_too_few_bits_for_options_still_verifies(accepted_as, monkeypatch):
    monkeypatch.setattr(contexts, "_OP_NO_CERTIFICATE_COMPRESSION", 1 << 64)
    assert accepted_as(leaf=()) == {CLIENT, SERVER}
    assert accepted_as(leaf=(), forged="root") == set()


def test_a_handshake_fails_if_its_chain_cannot_be_read(accepted_as, monkeypatch):
    def hide_chain_afterwards(connection, do_handshake=ssl.SSLObject.do_handshake):
        do_handshake(connection)
        if isinstance(connection, contexts.Connection):
            connection._sslobj = SimpleNamespace(context=connection.context)

    monkeypatch.setattr(ssl.SSLObject, "do_handshake", hide_chain_afterwards)
    with pytest.raises(AttributeError, match="get_verified_chain"):
        accepted_as(leaf=())
