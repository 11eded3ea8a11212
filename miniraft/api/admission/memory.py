"""One bound on the memory of a member's requests, from their first byte until they are answered.

No client is slowed down to keep the bound. A proxy that cannot send on one stream may stop sending on all, so
withholding flow-control credit can deadlock it. Requests beyond the bound are refused instead.

A client may hold eight times as much as is still free. The heaviest clients therefore reach their limit
first, and leave some memory to lighter ones. With a bound of 900:

    heavy clients    each may hold    free    a light client may still take
          1               800          100                 89
         10                89           11                 10

Complete requests free their memory as the member works. Incomplete ones depend on their senders, so their
memory is taken back when another request needs it.

First to go are those that have grown by less than 64 KiB in 3 seconds, then those of a connection that holds
over twice as much. A stream ends with the same error as a request.

Each request counts 4 KiB more than its size, and its decoded copy does not count. A bound below four times
the largest message, usually 8 MiB, is raised to that.

With the default bound, a connection that is alone can hold 455 MiB. Open watches and calls that wait for a
lock or an election do not count.
"""

from __future__ import annotations

from collections import OrderedDict
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from miniraft.errors import TooManyRequests

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.api.admission.clients import Client
    from miniraft.errors import EtcdError

CALL_BYTES: Final = 4096  # the objects of a waiting call
_HELD_PER_FREE_BYTE: Final = 8
# An upload has stalled if it neither shrinks nor grows by so much in this time.
_PROGRESS_BYTES: Final = 64 * 1024
STALL_MS: Final = 3000


class Upload:
    """What one call has received and not yet processed. `refuse` must drop that, and fail the call."""

    __slots__ = ("client", "progress_bytes", "refuse", "size_bytes")

    def __init__(self, client: Client, refuse: Callable[[EtcdError], None]) -> None:
        self.client = client
        self.refuse = refuse
        self.size_bytes = 0
        self.progress_bytes = 0  # the size that will count as progress


class RequestMemory:
    """Counts the memory of a member's requests, and refuses those that do not fit.

    Invariant: `used_bytes` is the sum of `held_bytes` over all clients; only `add` changes either.
    """

    def __init__(self, limit_bytes: int, clock_ms: Callable[[], int], on_refusal: Callable[[], None]) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        # Up to this much in use, no client can be at its limit.
        self.ample_bytes = limit_bytes * _HELD_PER_FREE_BYTE // (_HELD_PER_FREE_BYTE + 1)
        self._clock_ms = clock_ms
        self._on_refusal = on_refusal
        self._uploads: dict[Client, dict[Upload, None]] = {}  # oldest first; none is empty
        self._progress_ms: OrderedDict[Upload, int] = OrderedDict()  # earliest first

    def add(self, client: Client, size_bytes: int) -> None:
        """Counts memory that `require` has allowed. A negative size frees it."""
        client.held_bytes += size_bytes
        self.used_bytes += size_bytes

    def require(self, client: Client, size_bytes: int) -> None:
        """Makes sure that a complete request fits, if need be by refusing uploads. Raises TooManyRequests."""
        while not self._fits(client, size_bytes):
            if not self._refuse_an_upload(client, size_bytes):
                self._on_refusal()
                raise TooManyRequests

    def resize(self, upload: Upload, size_bytes: int) -> None:
        """Counts an upload's new size. If that does not fit, refuses uploads, possibly this one."""
        client, added_bytes = upload.client, size_bytes - upload.size_bytes
        if not upload.size_bytes:
            self._uploads.setdefault(client, {})[upload] = None
        if added_bytes < 0 or size_bytes >= upload.progress_bytes:
            upload.progress_bytes = size_bytes + _PROGRESS_BYTES
            self._progress_ms[upload] = self._clock_ms()
            self._progress_ms.move_to_end(upload)
        upload.size_bytes = size_bytes
        self.add(client, added_bytes)
        while added_bytes > 0 and upload.size_bytes and not self._fits(client, 0):
            self._refuse_an_upload(client, 0)

    def release(self, upload: Upload) -> None:
        """Stops counting an upload. Idempotent."""
        if upload.size_bytes:
            client = upload.client
            self.add(client, -upload.size_bytes)
            upload.size_bytes = upload.progress_bytes = 0
            del self._progress_ms[upload]
            del self._uploads[client][upload]
            if not self._uploads[client]:
                del self._uploads[client]

    def _fits(self, client: Client, size_bytes: int) -> bool:
        free_bytes = self.limit_bytes - self.used_bytes - size_bytes
        return client.held_bytes + size_bytes <= _HELD_PER_FREE_BYTE * free_bytes

    def _refuse_an_upload(self, client: Client, size_bytes: int) -> bool:
        """Frees some memory for a client that needs `size_bytes` more; returns whether it could."""
        upload = self._stalled_upload() or self._newest_heavy_upload(client, size_bytes)
        if upload is None:
            return False
        self._on_refusal()
        self.release(upload)
        upload.refuse(TooManyRequests())
        return True

    def _stalled_upload(self) -> Upload | None:
        upload = next(iter(self._progress_ms), None)
        has_stalled = upload is not None and self._clock_ms() - self._progress_ms[upload] >= STALL_MS
        return upload if has_stalled else None

    def _newest_heavy_upload(self, client: Client, size_bytes: int) -> Upload | None:
        """Returns the newest upload of a much heavier client, else of this one, so that old ones complete."""
        heaviest = max(self._uploads, key=attrgetter("held_bytes"), default=client)
        is_much_heavier = heaviest.held_bytes > 2 * (client.held_bytes + size_bytes)
        uploads = self._uploads.get(heaviest if is_much_heavier else client, {})
        return next(reversed(uploads), None)
