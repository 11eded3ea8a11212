"""Where backups are kept: a directory, or an S3 bucket. All methods raise CommandError.

Some stores want the bucket in the host name instead of the path. For those, add this to the AWS config file,
which is `~/.aws/config` unless `AWS_CONFIG_FILE` names another:

    [default]
    s3 =
        addressing_style = virtual

Several stores refuse the checksums that boto3 adds to an upload by default. `backup` therefore sends them
only to Amazon; the download verifies the upload either way. If your store demands a checksum, as a bucket
with Object Lock may, set `AWS_REQUEST_CHECKSUM_CALCULATION=when_supported`.
"""

from __future__ import annotations

import hashlib
import os
import re
import tempfile
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from miniraft.cli.failure import CommandError, bad_arguments
from miniraft.common import system
from miniraft.common.shell_commands import install_command
from miniraft.common.whole_file import partial_path, synced_file

if TYPE_CHECKING:
    from collections.abc import Iterator
    from contextlib import AbstractContextManager

    from miniraft.cli.console import Console

_CHUNK_BYTES = 1024 * 1024
_CHECKSUMS = "AWS_REQUEST_CHECKSUM_CALCULATION"
_S3_ADVICE = {  # by words of the error, in any case; the first that fits counts
    "virtual.?host|path.?style|SecondLevelDomain": (
        "If the server wants the bucket in the host name, set addressing_style in the AWS config file: see"
        " docs/operating/backups.md#s3."
    ),
    "RecursionError": "Check AWS_ENDPOINT_URL: the server may want https://, or another host name.",
    "ResponseParserError": "Check AWS_ENDPOINT_URL: what answers there does not seem to be an S3 server.",
    "credentials are still expired": (
        "The temporary credentials have expired. Get new ones, together with their AWS_CREDENTIAL_EXPIRATION."
    ),
    "region": "Set AWS_DEFAULT_REGION to the bucket's region.",
    "checksum|md5|content-?sha256": (
        f"Servers differ in the checksums that they take. Try {_CHECKSUMS}=when_required, or, for a bucket"
        " with Object Lock, when_supported."
    ),
    "credential|AccessKey|Signature|Token": (
        "Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, for temporary credentials, AWS_SESSION_TOKEN."
        " If they are not set, check the AWS credentials file."
    ),
    "NoSuchBucket|AccessDenied": "The bucket must exist, and allow listing, writing, reading and deleting.",
    "Forbidden": "Check the credentials, and that the bucket allows listing, writing, reading and deleting.",
    "SSLError": "Check AWS_ENDPOINT_URL. For a server with a private CA, set AWS_CA_BUNDLE.",
    "EndpointConnection|ConnectTimeout": "For a server other than Amazon's, check AWS_ENDPOINT_URL.",
}


class Target(Protocol):
    """A place for backups."""

    scratch: Path  # the directory in which a snapshot is saved and verified first

    def locate(self, name: str) -> str:
        """Returns the path or URL of a backup."""

    def names(self) -> list[str]:
        """Returns the names of all files."""

    def store(self, file: Path, name: str) -> None:
        """Stores a synced file durably as the backup `name`. After a failure, no backup has that name."""

    def fetched(self, name: str) -> AbstractContextManager[Path]:
        """Provides a backup as a local file, for a `with` block."""

    def delete(self, name: str) -> None:
        """Deletes a backup."""


def open_target(text: str, console: Console) -> Target:
    """Returns the directory or S3 bucket that the user has named as the place for backups."""
    scheme, is_url, rest = text.partition("://")
    if is_url and scheme == "s3" and rest.partition("/")[0]:
        return Bucket(rest, console)
    if is_url or text in ("", "-"):
        raise bad_arguments(f"cannot keep backups in {text!r}", "Give a directory, or s3://BUCKET/PREFIX.")
    return DirectoryTarget(Path(text))


class DirectoryTarget(Target):
    """A directory of backups, which is created if its parent exists."""

    def __init__(self, path: Path) -> None:
        self.scratch = self._path = path
        # Not the parents: they may be a disk that is not mounted.
        with self._explaining("use the directory"):
            if not path.is_dir():
                path.mkdir(0o700, exist_ok=True)  # another run may just have made it
                system.sync_name(path)

    def locate(self, name: str) -> str:
        return str(self._path / name)

    def names(self) -> list[str]:
        with self._explaining("list"):
            return [file.name for file in self._path.iterdir()]

    def store(self, file: Path, name: str) -> None:
        with self._explaining("write to"):
            try:
                system.rename_durably(file, self._path / name)
            except OSError:
                (self._path / name).unlink(missing_ok=True)
                raise

    def fetched(self, name: str) -> AbstractContextManager[Path]:
        return nullcontext(self._path / name)

    def delete(self, name: str) -> None:
        with self._explaining(f"delete {name} in"):
            (self._path / name).unlink(missing_ok=True)

    @contextmanager
    def _explaining(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            cause = "it is a file" if isinstance(error, FileExistsError) else error.strerror or error
            advice = "Give a directory that this user may write to, or a new name in such a directory."
            if isinstance(error, FileNotFoundError):
                advice = f"Create or mount {self._path.parent} first: only the last directory is made."
            raise CommandError(f"could not {action} {self._path}: {cause}", notes=(advice,)) from None


class Bucket(Target):
    """Backups under a prefix in an S3 bucket. Server and credentials are found as by Amazon's own tools."""

    def __init__(self, location: str, console: Console) -> None:
        try:
            import boto3
        except ImportError:
            install = install_command("boto3")
            raise CommandError("s3:// needs the library boto3", notes=(f"Install it: {install}",)) from None
        self.scratch = Path(tempfile.gettempdir())
        self._console = console
        self._bucket, _, directory = location.partition("/")
        self._prefix = f"{directory.strip('/')}/" if directory.strip("/") else ""
        with self._explaining("connect to"):
            self._s3 = _client(boto3.Session())
        self.names()  # a wrong bucket or key shows before a member does any work

    def locate(self, name: str) -> str:
        return f"s3://{self._bucket}/{self._prefix}{name}"

    def names(self) -> list[str]:
        with self._explaining("list"):
            pages = self._s3.get_paginator("list_objects_v2").paginate(
                Bucket=self._bucket, Prefix=f"{self._prefix}etcd-"
            )
            return [
                item["Key"].removeprefix(self._prefix) for page in pages for item in page.get("Contents", ())
            ]

    def store(self, file: Path, name: str) -> None:
        key = self._prefix + name
        try:
            with self._explaining("upload to"):
                self._upload(file, key)
            with self._explaining("read back the upload to"):
                self._compare(file, key)
        except BaseException:
            with suppress(CommandError):  # then the object is missing or whole: S3 shows no partial upload
                self.delete(name)
            raise

    def _upload(self, file: Path, key: str) -> None:
        size_bytes, sent = file.stat().st_size, list[int]()
        with self._console.progress("Uploading") as progress:

            def count(more_bytes: int) -> None:  # in several threads
                sent.append(more_bytes)
                progress(sum(sent), size_bytes)

            self._s3.upload_file(str(file), self._bucket, key, Callback=count)

    def _compare(self, file: Path, key: str) -> None:
        digest = hashlib.sha256()
        done_bytes = 0
        size_bytes = file.stat().st_size
        body = self._s3.get_object(Bucket=self._bucket, Key=key)["Body"]
        with self._console.progress("Reading back") as progress:
            for chunk in body.iter_chunks(_CHUNK_BYTES):
                digest.update(chunk)
                done_bytes += len(chunk)
                progress(done_bytes, size_bytes)
        with file.open("rb") as original:
            if hashlib.file_digest(original, "sha256").digest() != digest.digest():
                raise CommandError(f"{self.locate('')} returned other bytes than it was sent")

    @contextmanager
    def fetched(self, name: str) -> Iterator[Path]:
        with partial_path(self.scratch, ".etcdctl-py-backup-") as partial:
            with self._explaining(f"read {name} in"), synced_file(partial) as file:
                found = self._s3.get_object(Bucket=self._bucket, Key=self._prefix + name)
                with self._console.progress("Reading the previous backup") as progress:
                    for chunk in found["Body"].iter_chunks(_CHUNK_BYTES):
                        file.write(chunk)
                        progress(file.tell(), found["ContentLength"])
            yield partial

    def delete(self, name: str) -> None:
        with self._explaining(f"delete {name} in"):
            self._s3.delete_object(Bucket=self._bucket, Key=self._prefix + name)

    @contextmanager
    def _explaining(self, action: str) -> Iterator[None]:
        try:
            yield
        except CommandError:
            raise
        except Exception as error:  # noqa: BLE001 (boto3's errors have no common class)
            cause = " ".join(str(error).split())
            cause = re.sub("(Invalid header value).*", r"\1", cause)  # the value has credentials
            if _is_endless_redirect(error):
                cause = "the server keeps redirecting the request"
            message = f"could not {action} {self.locate('')}: {cause}"
            raise CommandError(message, notes=_s3_advice(error)) from None


def _is_endless_redirect(error: Exception) -> bool:
    """Whether botocore has followed redirects until the stack was full, an error that it may wrap."""
    return isinstance(error, RecursionError) or isinstance(error.__context__, RecursionError)


def _s3_advice(error: Exception) -> tuple[str, ...]:
    """Returns the advice for which the environment or an error of boto3 gives evidence, if any."""
    evidence = _evidence(error)
    fitting = [text for words, text in _S3_ADVICE.items() if re.search(words, evidence, re.IGNORECASE)]
    damaged = [
        f"{name} begins or ends with a newline or a space: remove that."
        for name, value in os.environ.items()
        if name.startswith("AWS_") and value != value.strip()
    ]
    return (*damaged, *fitting[:1])


def _evidence(error: Exception) -> str:
    """Returns the server's error, or else the class of boto3's, whose text has names that the user chose."""
    from botocore.exceptions import ClientError

    if _is_endless_redirect(error):
        return "RecursionError"
    for candidate in (error, error.__context__):  # a failed upload wraps the server's error
        if isinstance(candidate, ClientError):
            answer = candidate.response.get("Error", {})
            return re.sub(r"arn:\S+", "", f"{answer.get('Code')} {answer.get('Message')}")
    if type(error) is RuntimeError:  # botocore has no class for expired credentials
        return str(error)
    return type(error).__name__


def _client(session: Any) -> Any:
    """Returns an S3 client. It sends boto3's optional checksums only to Amazon, as others may refuse them."""
    from botocore.config import Config

    region = session.region_name or os.environ.get("AWS_REGION") or None  # boto3 ignores that variable
    client = session.client("s3", region_name=region)
    if _CHECKSUMS in os.environ or re.search(r"\.amazonaws\.com(\.cn)?$", client.meta.endpoint_url):
        return client
    plain = Config(request_checksum_calculation="when_required", response_checksum_validation="when_required")
    return session.client("s3", region_name=region, config=plain)
