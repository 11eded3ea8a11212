"""Parses --auth-token: the kind of tokens that users get, and the key files for them."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.gotext import parse_duration
from miniraft.common.system import read_named_file

if TYPE_CHECKING:
    from miniraft.member.auth.jwt_tokens import JwtOptions

SIMPLE = "simple"
JWT = "jwt"
NO_TOKENS = ""  # users cannot log in with a password, only with certificates
_JWT_OPTIONS = ("pub-key", "priv-key", "sign-method", "ttl")
_JWT_TTL_SECONDS = 300.0
_SAFE_SECRET_BYTES = 32
_MAX_KEY_BYTES = 1 << 20


class TokenOptions(NamedTuple):
    """The parsed value of `--auth-token`."""

    kind: str
    jwt: JwtOptions | None = None  # set for the kind jwt
    doubts: tuple[str, ...] = ()  # warnings for the log


def read_token_options(text: str) -> TokenOptions:
    """Parses `simple`, `jwt,<option>=<value>,...` or an empty string, and reads the key files.

    Raises ValueError, whose message says what is wrong and what to write.
    """
    kind, _, rest = text.partition(",")
    if kind not in (SIMPLE, JWT, NO_TOKENS):
        raise ValueError(f"--auth-token: unknown kind of token {kind!r}: write simple or jwt,...")
    options: dict[str, str] = {}
    for part in rest.split(",") if rest else ():
        name, equals, value = part.partition("=")
        if not equals or name in options:
            raise ValueError(f"--auth-token: {part!r} is not of the form option=value, or is repeated")
        options[name] = value
    if kind != JWT:
        return TokenOptions(
            kind, None, tuple(f"option {name} has an effect only with jwt" for name in options)
        )
    jwt = _read_jwt_options(options)
    known = ", ".join(_JWT_OPTIONS)
    doubts = [f"unknown JWT option {name}; known: {known}" for name in options if name not in _JWT_OPTIONS]
    if jwt.ttl_seconds <= 0:
        doubts.append("the ttl is not positive, so every new token has already expired")
    if jwt.method.startswith("HS") and len(jwt.private_key) < _SAFE_SECRET_BYTES:
        doubts.append(f"a secret of fewer than {_SAFE_SECRET_BYTES} bytes may be guessed from a token")
    return TokenOptions(JWT, jwt, tuple(doubts))


def _read_jwt_options(options: dict[str, str]) -> JwtOptions:
    # Imported here because this is slow and rarely needed.
    from miniraft.member.auth.jwt_tokens import METHODS, JwtOptions, JwtTokens

    if "sign-method" not in options:
        raise ValueError(f"--auth-token: jwt needs sign-method: one of {', '.join(METHODS)}")
    try:
        ttl_seconds = parse_duration(options["ttl"]) if options.get("ttl") else _JWT_TTL_SECONDS
    except ValueError as error:
        raise ValueError(f"--auth-token: ttl: {error}") from None
    read = JwtOptions(
        options["sign-method"],
        ttl_seconds,
        _read_key(options.get("pub-key", "")),
        _read_key(options.get("priv-key", "")),
    )
    try:
        JwtTokens(read)
    except ValueError as error:
        raise ValueError(f"--auth-token: {error}") from None
    return read


def _read_key(file: str) -> bytes:
    if not file:
        return b""
    try:
        key = read_named_file(file, _MAX_KEY_BYTES + 1)
    except OSError as error:
        raise ValueError(f"--auth-token: cannot read {file}: {error.strerror}") from None
    if len(key) > _MAX_KEY_BYTES:
        raise ValueError(f"--auth-token: {file} is larger than {_MAX_KEY_BYTES} bytes")
    return key
