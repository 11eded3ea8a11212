"""Where each peer was last reached, and the keys by which members know each other at a new address.

A member's key pair belongs to its data directory. Its peers learn the public key only from the member that
answers at its listed URL, so the key proves no more than "I am the one that you have reached there".

The file is only a shortcut: if it is missing or damaged, members wait for DNS.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import struct
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from miniraft.certs.hosts import is_address
from miniraft.common.background import run_once
from miniraft.common.urls import parse_url
from miniraft.datadir.disk import replace_file
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from collections.abc import Container, Iterable
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

_KEY_BYTES = 32  # of both keys of Ed25519


class KnownPeer(NamedTuple):
    """A peer's listed URL, the IP address at which it last answered, and its public key."""

    url: str
    address: str
    public_key: bytes


class Claim(NamedTuple):
    """The statement that a member signs to prove its identity: "I have received this challenge at this IP".

    Because it includes the address, an impostor gains nothing by relaying a challenge to the real member.
    """

    cluster_id: int
    member_id: int
    address: str
    challenge: bytes

    def encode(self) -> bytes:
        """Returns the bytes that are signed."""
        ids = struct.pack(">QQ", self.cluster_id, self.member_id)
        return b"miniraft address\0" + ids + self.address.encode() + b"\0" + self.challenge

    def is_signed(self, signature: bytes, public_key: bytes) -> bool:
        """Whether the owner of `public_key` has made this claim."""
        from cryptography.exceptions import InvalidSignature
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

        try:
            Ed25519PublicKey.from_public_bytes(public_key).verify(signature, self.encode())
        except (InvalidSignature, ValueError):
            return False
        return True


def can_move(url: str) -> bool:
    """Whether a URL has a host name whose address can change."""
    try:
        parsed = parse_url(url.rstrip("/"))
    except ValueError:
        return False
    return not (parsed.path or parsed.host == "localhost" or is_address(parsed.host))


class AddressBook:
    """This member's key pair and its contacts. Without a `path`, they last only as long as the process."""

    def __init__(self, path: Path | None = None) -> None:
        self.contacts: dict[int, KnownPeer] = {}
        self._path = path
        self._private_key = self._public_key = b""
        self._is_changed = False
        self._saving: asyncio.Task[None] | None = None
        if path is not None:
            try:
                self._load(path)
            except FileNotFoundError:
                pass
            except (OSError, ValueError, LookupError, TypeError) as error:
                log.event(
                    "warn",
                    "ignoring the saved addresses of peers",
                    cause="address-book",
                    file=str(path),
                    error=repr(error),
                )

    def public_key(self, own_urls: Iterable[str]) -> bytes:
        """Returns this member's public key, and generates the key pair on first use.

        The key is empty if none of `own_urls` has a host name: such a member cannot change its address.
        """
        if not self._public_key and any(map(can_move, own_urls)):
            self._private_key = secrets.token_bytes(_KEY_BYTES)
            self._public_key = self._signer().public_key().public_bytes_raw()
            self._save_soon()
        return self._public_key

    def sign(self, claim: Claim) -> bytes:
        """Returns this member's signature; empty if it has no key."""
        return self._signer().sign(claim.encode()) if self._private_key else b""

    def note(self, member_id: int, contact: KnownPeer, members: Container[int]) -> None:
        """Records where a peer has answered, and its key. Drops the contacts that are not in `members`."""
        contacts = {known: contact for known, contact in self.contacts.items() if known in members}
        contacts.pop(member_id, None)
        if can_move(contact.url) and len(contact.public_key) == _KEY_BYTES:
            contacts[member_id] = contact
        if contacts != self.contacts or self._is_changed:
            self.contacts = contacts
            self._save_soon()

    async def close(self) -> None:
        """Waits until the file is written."""
        if self._saving is not None:
            await self._saving

    def _signer(self) -> Ed25519PrivateKey:
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        return Ed25519PrivateKey.from_private_bytes(self._private_key)

    def _load(self, path: Path) -> None:
        saved = json.loads(path.read_text())
        private_key, public_key = bytes.fromhex(saved["private_key"]), bytes.fromhex(saved["public_key"])
        contacts = {
            int(member_id, 16): KnownPeer(url, address, bytes.fromhex(key))
            for member_id, url, address, key in saved["peers"]
        }
        if (len(private_key), len(public_key)) not in ((0, 0), (_KEY_BYTES, _KEY_BYTES)):
            raise ValueError("a key has the wrong length")
        self._private_key = private_key
        self._public_key = public_key
        self.contacts = contacts

    def _save_soon(self) -> None:
        self._is_changed = True
        if self._path is not None and (self._saving is None or self._saving.done()):
            self._saving = run_once("saving the addresses of peers", partial(self._save, self._path))

    async def _save(self, path: Path) -> None:
        while self._is_changed:
            self._is_changed = False
            peers = [
                (f"{n:x}", contact.url, contact.address, contact.public_key.hex())
                for n, contact in self.contacts.items()
            ]
            keys = {"private_key": self._private_key.hex(), "public_key": self._public_key.hex()}
            try:
                await asyncio.to_thread(replace_file, path, json.dumps({**keys, "peers": peers}) + "\n")
            except OSError as error:
                log.event(
                    "warn",
                    "cannot save the addresses of peers",
                    cause="address-book",
                    file=str(path),
                    error=error.strerror,
                )
                self._is_changed = True  # `note` tries again when the next peer connects
                return
