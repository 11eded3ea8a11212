"""Fast path for a serializable Range of one key without other options, recognised by its bytes.

It needs no other member, so decoding it would be a fifth of its cost. For every other request, the
gain would be less than a tenth.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.responses.encoding import one_key_response

if TYPE_CHECKING:
    from miniraft.api.call import Call

READ = "read-only range"  # the operation's name in the log if it is slow
_KEY = 0x0A  # RangeRequest.key: field 1, its length in one byte if that is below 128
_SERIALIZABLE = b"\x38\x01"  # RangeRequest.serializable: field 7, true


def serve_plain_get(call: Call, raw: bytes) -> bytes | None:
    """Answers a plain serializable get from its bytes. Returns None if it needs the normal path."""
    if not (4 < len(raw) < 132 and raw[0] == _KEY and raw[1] == len(raw) - 4 and raw.endswith(_SERIALIZABLE)):
        return None
    context = call.route.context
    member = context.service.member
    if member.authorization.enabled:
        return None
    call.is_read = True
    keyspace = member.keyspace
    pair = keyspace.get(raw[2:-2])
    context.range_seconds[True].observe(member.metrics.applies.read(READ, call.began))
    return one_key_response(context.headers.field(keyspace.revision), pair)
