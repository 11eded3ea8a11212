"""Compares the cluster's history with what the contenders were told.

A slow machine cannot cause a complaint. A contender reads the clock before it looks at its lock, and after a
write was refused, so a delay only makes its notes prove less.
"""

from tests.contention.contender import LOCK, TTL_SECONDS, WRITTEN


def problems(events, notes, removed):
    """`removed` are the keys that an operator deleted: the only way to lose a lock before its term ends."""
    return [*_of_history(events, notes), *_of_notes(notes, removed)]


def _of_history(events, notes):
    queue, firsts = {}, set()  # each key with the revision of its creation
    for event in events:
        name = event.key.decode()
        if name == WRITTEN:
            if event.text != next(iter(queue), None):
                yield f"{event.text} wrote at revision {event.revision}, when the queue was {list(queue)}"
        elif event.deleted:
            del queue[name]
        elif name.startswith(LOCK):
            queue[name] = event.revision
        firsts.update(list(queue.items())[:1])
    for note in notes:
        if note["kind"] == "held" and (note["key"], note["token"]) not in firsts:
            yield f"{note['key']} was held with the token {note['token']}, but was never the first"


def _of_notes(notes, removed):
    refused_at, promised_until = {}, {}
    for note in notes:
        name = note.get("key")
        match note:
            case {"kind": "look", "lost": False, "at": at}:
                promised_until[name] = note["until"]
                if at > refused_at.get(name, at) + TTL_SECONDS:
                    yield f"{name} was not reported lost {at - refused_at[name]:.1f} s after it was"
            case {"kind": "refused", "at": at}:
                refused_at[name] = at
                if name not in removed and at < promised_until.get(name, 0):
                    yield f"{name} was gone {promised_until[name] - at:.1f} s before its term ended"
            case {"kind": "left" | "child", "lost": False}:
                yield f"the lock was reported held outside its block: {note}"
            case {"kind": "forked", "status": status} if status:
                yield f"a forked child failed: {note}"
