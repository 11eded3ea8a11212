"""Simple tokens of the form `letters.index`, which every member creates when it applies the log entry.

The letters are chosen at random by the member that received the request, and are part of the log entry;
the index is that of the entry. Tokens are kept only in memory, and expire when they have not been used for
some time.
"""

from __future__ import annotations

from collections import OrderedDict

TOKEN_LETTERS = 16
_MAX_TOKENS = 1_000_000  # about 200 MB; beyond it, the least recently used token is evicted


class SimpleTokens:
    """The tokens known to one member. The current time is the one last passed to `advance`.

    Invariant: tokens are in order of their last use, so the next one to expire is first.
    """

    def __init__(self, ttl_ms: int) -> None:
        """Starts without tokens. A token expires after `ttl_ms` without use, which must be at least 1."""
        if ttl_ms < 1:
            raise ValueError(f"ttl_ms {ttl_ms} must be positive")
        self._ttl_ms = ttl_ms
        self._now_ms = 0
        self._tokens: OrderedDict[str, tuple[str, int]] = OrderedDict()  # (user name, last use)

    def __len__(self) -> int:
        return len(self._tokens)

    def advance(self, now_ms: int) -> None:
        """Sets the current time and drops the expired tokens."""
        self._now_ms = now_ms
        tokens, oldest_ms = self._tokens, now_ms - self._ttl_ms
        while tokens:
            token = next(iter(tokens))
            if tokens[token][1] > oldest_ms:
                break
            del tokens[token]

    def create(self, letters: str, index: int, user_name: str) -> str:
        """Creates and returns the token of the log entry at `index`."""
        token = f"{letters}.{index}"
        self._tokens[token] = (user_name, self._now_ms)
        self._tokens.move_to_end(token)
        if len(self._tokens) > _MAX_TOKENS:
            self._tokens.popitem(last=False)
        return token

    def use(self, token: str) -> str | None:
        """Returns the user name of a token and extends its expiry, or returns None if it is unknown."""
        found = self._tokens.get(token)
        if found is None:
            return None
        if found[1] != self._now_ms:
            self._tokens[token] = (found[0], self._now_ms)
            self._tokens.move_to_end(token)
        return found[0]

    def user_of(self, token: str) -> str:
        """Returns the user name of a token, or "" if it is unknown. Does not extend its expiry."""
        return self._tokens.get(token, ("",))[0]

    def drop_user(self, user_name: str) -> None:
        """Drops all tokens of a user."""
        for token in [token for token, (owner, _) in self._tokens.items() if owner == user_name]:
            del self._tokens[token]

    def clear(self) -> None:
        """Drops all tokens."""
        self._tokens.clear()


def index_of(token: str) -> int | None:
    """Returns the log index in a token, or None if it is not a simple token."""
    letters, dot, index = token.partition(".")
    if not dot or not letters or not index.isascii() or not index.isdigit() or len(index) > 20:
        return None
    return int(index)
