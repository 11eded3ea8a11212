"""Chains of certificates with chosen properties."""

import datetime as dt

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID

NOW = dt.datetime.now(dt.UTC)
CA = x509.BasicConstraints(ca=True, path_length=None)
# OpenSSL refuses a leaf with this usage, which leaves the decision to miniraft's own rules.
ANY = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE])
UNKNOWN_CRITICAL = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.99999.1"), b"\5\0")
LOCALHOST, DOMAIN, WILDCARD = map(x509.DNSName, ("localhost", "b.a.test", "*.a.test"))


class Certificate:
    def __init__(self, name, issuer, extensions, *, days=(-1, 1), digest=hashes.SHA256, new_key=None):
        self.key = new_key() if new_key else ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        issuer = issuer or self
        validity = (NOW + dt.timedelta(days=day) for day in days)
        builder = x509.CertificateBuilder(issuer.name, self.name, self.key.public_key(), 1, *validity)
        for extension in extensions:
            builder = builder.add_extension(extension, critical=extension is UNKNOWN_CRITICAL)
        self.pem = builder.sign(issuer.key, digest()).public_bytes(Encoding.PEM)


def write_chain(directory, *, leaf=(ANY,), middle=(CA,), root=(CA,), names=(), forged="", **options):
    """Returns the files of a leaf with its intermediate CA, of its key, and of the trusted root.

    `forged` names the issuer that is replaced by a namesake. `of_leaf` and so on are options for one of them.
    """
    issuer, made = None, {}
    leaf = (*leaf, x509.SubjectAlternativeName([LOCALHOST, *names]))
    for name, extensions in (("root", root), ("middle", middle), ("leaf", leaf)):
        made[name] = Certificate(name, issuer, extensions, **options.get(f"of_{name}", {}))
        issuer = Certificate(name, None, extensions) if name == forged else made[name]
    files = [directory / name for name in ("chain.pem", "key.pem", "root.pem")]
    files[0].write_bytes(made["leaf"].pem + made["middle"].pem)
    files[1].write_bytes(made["leaf"].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    files[2].write_bytes(made["root"].pem)
    return [*map(str, files)]
