"""The private directory of certificates. Files are written atomically and overwritten only on request.

A file gets its final name only once it is complete and synced. A lock serializes concurrent runs. A key is
written before its certificate, so an interrupted run leaves at most a key, which the next run uses.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from miniraft.certs import CertificateError
from miniraft.common import system

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

DIRECTORY_MODE = 0o700
KEY_MODE = 0o600
CERTIFICATE_MODE = 0o644
MAX_FILE_BYTES = 1 << 20


class Owner(NamedTuple):
    """The owner of the files. Setting it to another user requires root."""

    uid: int
    gid: int


class CertificateDirectory:
    """A directory of certificates and keys."""

    def __init__(self, path: Path, owner: Owner | None = None) -> None:
        self.path = path
        self.owner = owner

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Creates the directory if it is missing, and locks it against other runs."""
        try:
            with contextlib.suppress(FileExistsError):  # a concurrent run may have just created it
                self.path.mkdir(mode=DIRECTORY_MODE, parents=True)
                self.set_owner()
            handle = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        except OSError as error:
            raise CertificateError(
                f"cannot use the directory {self.path}: {error.strerror}; choose another with --out"
            ) from None
        try:
            import fcntl  # Windows has none, and is to get an explanation instead of an ImportError

            fcntl.flock(handle, fcntl.LOCK_EX)
            yield
        finally:
            os.close(handle)

    def exists(self, name: str) -> bool:
        """Whether the directory contains this file."""
        return os.path.lexists(self.path / name)

    def certificate(self, name: str) -> x509.Certificate:
        """Reads a certificate. Raises CertificateError."""
        try:
            return x509.load_pem_x509_certificate(self._read(name))
        except ValueError:
            raise CertificateError(
                f"{self.path / name} contains no certificate; move it away to have it recreated"
            ) from None

    def key(self, name: str) -> ec.EllipticCurvePrivateKey:
        """Reads a private key. Raises CertificateError."""
        try:
            key = load_pem_private_key(self._read(name), None)
        except (ValueError, TypeError, UnsupportedAlgorithm):
            raise CertificateError(
                f"{self.path / name} contains no readable private key; move it away to have it recreated"
            ) from None
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise CertificateError(
                f"{self.path / name} is not an elliptic-curve key, so miniraft did not create it; "
                "choose another directory with --out"
            )
        return key

    def write_key(self, name: str, key: ec.EllipticCurvePrivateKey, *, replace: bool = False) -> None:
        """Writes a key. An existing file is an error unless `replace` is set."""
        content = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        self.write(name, content, KEY_MODE, replace=replace)

    def write_certificate(self, name: str, certificate: x509.Certificate, *, replace: bool = False) -> None:
        """Writes a certificate. An existing file is an error unless `replace` is set."""
        self.write(name, certificate.public_bytes(Encoding.PEM), CERTIFICATE_MODE, replace=replace)

    def set_owner(self, name: str = "") -> None:
        """Sets the owner of a file, or of the directory itself, if an owner was requested."""
        if self.owner is None:
            return
        path = self.path / name
        try:
            os.chown(path, *self.owner, follow_symlinks=False)
        except OSError as error:
            raise CertificateError(
                f"cannot change the owner of {path} to {self.owner.uid}:{self.owner.gid}: {error.strerror}; "
                "run as root or leave out --owner"
            ) from None

    def _read(self, name: str) -> bytes:
        try:
            with (self.path / name).open("rb") as file:
                content = file.read(MAX_FILE_BYTES + 1)
        except OSError as error:
            raise CertificateError(f"cannot read {self.path / name}: {error.strerror}") from None
        if len(content) > MAX_FILE_BYTES:
            raise CertificateError(f"{self.path / name} is too large for a certificate or a key")
        return content

    def write(self, name: str, content: bytes, mode: int, *, replace: bool = False) -> None:
        """Writes a file atomically. An existing file is an error unless `replace` is set."""
        final = self.path / name
        temporary = self.path / f".{name}.{secrets.token_hex(8)}"
        try:
            handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, mode)
            try:
                with os.fdopen(handle, "wb") as file:
                    with suppress(OSError):  # it only adds what the umask took; some volumes refuse it
                        os.fchmod(handle, mode)
                    file.write(content)
                    file.flush()
                    system.sync(handle)
                if replace:
                    temporary.replace(final)
                else:
                    _give_new_name(temporary, final)
            finally:
                temporary.unlink(missing_ok=True)
            system.sync_name(final)
        except OSError as error:
            raise CertificateError(f"cannot write {final}: {error.strerror}") from None


def _give_new_name(file: Path, name: Path) -> None:
    """Links or renames `file` to `name`, never overwriting. Raises FileExistsError or another OSError."""
    try:
        os.link(file, name)  # atomic, unlike the check below
    except OSError:  # SMB shares and mounted buckets have no hard links
        if os.path.lexists(name):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST)) from None
        file.rename(name)
