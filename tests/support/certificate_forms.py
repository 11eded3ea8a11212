"""Certificates of many forms, made by the openssl program, and what Go and miniraft think of each."""

import subprocess
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from tests.support.requirements import require_program

P256 = "ec -pkeyopt ec_paramgen_curve:P-256"
NO_IDS = {"authorityKeyIdentifier": "none", "subjectKeyIdentifier": "none"}
ANY = {"extendedKeyUsage": "anyExtendedKeyUsage"}
ENCIPHERS = {"keyUsage": "critical,keyEncipherment"}
FOR_MAIL = {"extendedKeyUsage": "emailProtection"}
UNKNOWN_CRITICAL = {"1.3.6.1.4.1.99999.1": "critical,ASN1:NULL"}
NOT_DER = {"basicConstraints": "DER:30:03:01:01:00"}  # it spells out a default
_CA = {"basicConstraints": "critical,CA:TRUE", "keyUsage": "keyCertSign"}
_LEAF = {"subjectAltName": "IP:127.0.0.1,DNS:localhost", "extendedKeyUsage": "serverAuth,clientAuth"}


class Files(NamedTuple):
    cacert: Path
    cert: Path
    key: Path


class Maker:
    """Makes certificates in a directory; NAME.crt and NAME.key. Subjects differ between directories."""

    def __init__(self, directory):
        require_program("openssl")
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory

    def run(self, command):
        done = subprocess.run(["bash", "-ec", command], cwd=self.directory, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr

    def make(self, name, by, extensions, *, subject=None, key=P256, options="", is_expired=False):
        """`key`: a type, or the name of a certificate whose key is used again. None omits an extension."""
        lines = [f"{extension}={value}\n" for extension, value in extensions.items() if value is not None]
        (self.directory / f"{name}.ext").write_text("".join(lines))
        if (self.directory / f"{key}.key").exists():
            (self.directory / f"{name}.key").write_bytes((self.directory / f"{key}.key").read_bytes())
            key_options = f"-new -key {name}.key"
        else:
            key_options = f"-newkey {key} -nodes -keyout {name}.key"
        signer = f"-key {name}.key" if by is None else f"-CA {by}.crt -CAkey {by}.key"
        self.run(
            f"openssl req {key_options} -subj /O={self.directory.name}/CN={subject or name} -out {name}.csr;"
            f"openssl x509 -req -in {name}.csr {signer} -days 90 {f'-extfile {name}.ext' if lines else ''}"
            f" {options} -out {name}.crt"
        )
        if not lines and self._read(name).version is not x509.Version.v1:  # newer OpenSSLs must be asked
            self.run(f"openssl req -x509v1 -config /dev/null -in {name}.csr {signer} -out {name}.crt")
            assert self._read(name).version is x509.Version.v1
        if is_expired:
            self._expire(name, by or name)
        return name

    def _read(self, name):
        return x509.load_pem_x509_certificate((self.directory / f"{name}.crt").read_bytes())

    def _expire(self, name, by):
        """Signs a certificate again, with past dates. No option does that in both OpenSSL 3.0 and 3.5."""
        file = self.directory / f"{name}.crt"
        old = self._read(name)
        validity = (old.not_valid_before_utc - timedelta(days=days) for days in (2, 1))
        builder = x509.CertificateBuilder(
            old.issuer, old.subject, old.public_key(), old.serial_number, *validity, list(old.extensions)
        )
        key = load_pem_private_key((self.directory / f"{by}.key").read_bytes(), None)
        file.write_bytes(builder.sign(key, old.signature_hash_algorithm).public_bytes(Encoding.PEM))

    def make_ca(self, name="ca", by=None, extensions=(), **options):
        return self.make(name, by, _CA | dict(extensions), **options)

    def leaf(self, by="ca", extensions=(), name="leaf", **options):
        return self.make(name, by, _LEAF | dict(extensions), **options)

    def files(self, presented=("leaf",), trusted=("ca",)):
        for file, names in (("presented.pem", presented), ("trusted.pem", trusted)):
            (self.directory / file).write_text(
                "".join((self.directory / f"{n}.crt").read_text() for n in names)
            )
        return Files(
            *(self.directory / name for name in ("trusted.pem", "presented.pem", f"{presented[0]}.key"))
        )


def direct(leaf=(), ca=(), ca_options=(), **leaf_options):
    """A leaf that the trusted CA has issued."""

    def make(m):
        m.leaf(m.make_ca(extensions=ca, **dict(ca_options)), leaf, **leaf_options)
        return m.files()

    return make


def indirect(leaf=(), middle=(), ca=(), presented=("leaf", "middle"), trusted=("ca",), **middle_options):
    """A leaf that an intermediate CA has issued."""

    def make(m):
        m.leaf(m.make_ca("middle", m.make_ca(extensions=ca), middle, **middle_options), leaf)
        return m.files(presented, trusted)

    return make


def namesake(trusted, leaf=NO_IDS):
    """Another CA has the subject of the one that issued the leaf."""

    def make(m):
        m.make_ca("other", subject="ca")
        m.leaf(m.make_ca(), leaf)
        return m.files(("leaf", "ca"), trusted)

    return make


def self_signed(extensions, trusted):
    def make(m):
        m.make_ca()
        m.leaf(None, extensions)
        return m.files(trusted=trusted)

    return make


def renewed_ca(m):
    m.leaf(m.make_ca(), {"authorityKeyIdentifier": "keyid,issuer:always"})
    return m.files(trusted=[m.make_ca("renewed", subject="ca", key="ca")])


def expired_copy_of_the_ca(m):
    m.leaf(m.make_ca())
    return m.files(("leaf", m.make_ca("old", subject="ca", key="ca", is_expired=True)), ("old", "ca"))


def commented_files(m):
    """As `openssl ecparam -genkey` and `openssl x509 -text` write them, with the line ends of Windows."""
    files = direct()(m)
    m.run(
        "openssl ecparam -name prime256v1 > both; echo 'not ENCRYPTED' >> both;"
        "openssl ec -in leaf.key >> both;"
        "openssl x509 -text -in leaf.crt >> both; sed 's/$/\\r/' both | tee presented.pem > leaf.key"
    )
    return files


def limited_to(names):
    return {"nameConstraints": f"critical,{names}"}


ACCEPTED = {
    "ordinary": direct(),
    "key-encipherment-only": direct(ENCIPHERS, key="rsa:2048"),
    "data-encipherment": direct({"keyUsage": "keyEncipherment,dataEncipherment"}, key="rsa:2048"),
    "ecdsa-may-not-sign": direct(ENCIPHERS),
    "subject-of-its-ca": direct(NO_IDS, subject="ca"),
    "namesake-first": namesake(("other", "ca")),
    "namesake-last": namesake(("ca", "other")),
    "netscape-client": direct({"nsCertType": "client"}),
    "netscape-server": direct({"nsCertType": "server"}),
    "any-usage": direct(ANY),
    "no-usage": direct({"extendedKeyUsage": None}),
    "any-usage-of-ca": direct(ca=ANY),
    "any-usage-of-both": direct(ANY, ANY),
    "any-usage-of-intermediate": indirect(middle=ANY),
    "odd-leaf-of-intermediate": indirect(ANY, presented=("leaf", "middle", "ca")),
    "intermediate-out-of-order": indirect(presented=("leaf", "ca", "middle")),
    "intermediate-with-subject-of-root": indirect(NO_IDS, NO_IDS, subject="ca"),
    "trusted-intermediate": indirect(ANY, presented=("leaf",), trusted=("middle",)),
    "trusted-leaf": indirect(ANY, presented=("leaf",), trusted=("leaf",)),
    "trusted-self-signed": self_signed(ANY, ("leaf",)),
    "renewed-ca": renewed_ca,
    "expired-copy-of-ca": expired_copy_of_the_ca,
    "version-1-ca": direct(ANY, dict.fromkeys(_CA)),
    "sha1-ca": direct(ANY, ca_options={"options": "-sha1"}),
    "within-constraints": direct(ANY, limited_to("permitted;DNS:localhost,permitted;IP:127.0.0.0/255.0.0.0")),
    "wildcard-and-mail-within-constraints": direct(
        {"subjectAltName": "IP:127.0.0.1,DNS:*.c.test,email:a@c.test"} | NOT_DER,
        limited_to("excluded;DNS:b.a.test,permitted;email:c.test"),
    ),
    "common-name-outside-constraints": direct(
        {"subjectAltName": "IP:127.0.0.1"}, limited_to("permitted;DNS:inside.test"), subject="outside.test"
    ),
    "ed25519": direct(ANY, ca_options={"key": "ed25519"}, key="ed25519"),
    "p521": direct(key="ec -pkeyopt ec_paramgen_curve:P-521"),
    "rsa-pss-signature": direct(ANY, ca_options={"key": "rsa:2048"}, options="-sigopt rsa_padding_mode:pss"
        " -sigopt rsa_pss_saltlen:digest"),
    "serial-zero": direct(options="-set_serial 0"),
    "serial-negative": direct(options="-set_serial -5"),
    "serial-zero-of-ca": direct(ANY, ca_options={"options": "-set_serial 0"}),
    "explicit-default": direct(NOT_DER),
    "commented-files": commented_files,
}  # fmt: skip

# Most leaves have a form that OpenSSL refuses anyway, so that the decision is left to miniraft's own rules.
REFUSED = {
    "expired": direct(ANY, is_expired=True),
    "expired-ca": direct(ANY, ca_options={"is_expired": True}),
    "expired-intermediate": indirect(ANY, is_expired=True),
    "only-the-namesake-trusted": namesake(("other",), NO_IDS | ANY),
    "untrusted-self-signed": self_signed(ANY, ("ca",)),
    "missing-intermediate": indirect(ANY, presented=("leaf",)),
    "for-mail": direct(FOR_MAIL | ENCIPHERS),
    "ca-for-mail": direct(ANY, FOR_MAIL),
    "intermediate-for-mail": indirect(ANY, FOR_MAIL, ANY),
    "issued-by-a-leaf": indirect(ANY, {"basicConstraints": "CA:FALSE"}),
    "issued-by-a-trusted-leaf": direct(ANY, {"basicConstraints": "CA:FALSE"}),
    "issued-by-version-1": indirect(ANY, dict.fromkeys(_CA)),
    "ca-may-not-sign": direct(ANY, {"keyUsage": "digitalSignature"}),
    "path-too-long": indirect(ANY, ca={"basicConstraints": "CA:TRUE,pathlen:0"}),
    "name-not-permitted": indirect(ANY, ca=limited_to("permitted;DNS:host")),
    "name-excluded": direct(ANY, limited_to("excluded;DNS:LOCALHOST")),
    "address-not-permitted": direct(ANY, limited_to("permitted;IP:10.0.0.0/255.0.0.0")),
    "address-excluded": direct(ANY, limited_to("excluded;IP:127.0.0.0/255.0.0.0")),
    "wildcard-over-excluded": direct(
        ANY | {"subjectAltName": "IP:127.0.0.1,DNS:*.a.test"}, limited_to("excluded;DNS:b.a.test")
    ),
    "plain-wildcard-over-excluded": indirect(
        {"subjectAltName": "IP:127.0.0.1,DNS:*.a.test"}, limited_to("excluded;DNS:b.a.test")
    ),
    "plain-wildcard-over-excluded-by-root": indirect(
        {"subjectAltName": "IP:127.0.0.1,DNS:*.a.test"}, ca=limited_to("excluded;DNS:b.a.test")
    ),
    "plain-dot-after-excluded": direct(
        {"subjectAltName": "IP:127.0.0.1,DNS:b.a.test."}, limited_to("excluded;DNS:b.a.test")
    ),
    "mail-not-permitted": direct(
        ANY | {"subjectAltName": "IP:127.0.0.1,email:a@b.test"}, limited_to("permitted;email:c.test")
    ),
    "policy-required": indirect(ANY, {"policyConstraints": "requireExplicitPolicy:0"}),
    "unknown-critical-extension": direct(ANY | UNKNOWN_CRITICAL),
    "unknown-critical-extension-of-ca": direct(ANY, UNKNOWN_CRITICAL),
    "sha1": direct(ANY, options="-sha1"),
    "plain-sha1": direct(options="-sha1"),
    "sha224": direct(ANY, options="-sha224"),
    "sha1-intermediate": indirect(ANY, options="-sha1"),
}

# The differences: see miniraft/certs/chains.py.
ONLY_GO_ACCEPTS = {
    "rsa-1024": direct(key="rsa:1024"),
    "rsa-1024-ca": direct(ca_options={"key": "rsa:1024"}),
    "any-usage-of-leaf-and-intermediate": indirect(ANY, ANY),
}
ONLY_OPENSSL_ACCEPTS = {
    "plain-policy-required": indirect(middle={"policyConstraints": "requireExplicitPolicy:0"}),
    "plain-sha224": direct(options="-sha224"),
    "ca-without-basic-constraints": direct(ca={"basicConstraints": None}),
}
