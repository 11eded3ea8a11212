"""Simple tokens and signed ones."""

import base64
import hmac

import jwt
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from miniraft.errors import EtcdError
from miniraft.member.auth.jwt_tokens import JwtOptions, JwtTokens
from miniraft.member.auth.simple_tokens import SimpleTokens, index_of
from miniraft.member.auth.users import AuthenticatedUser
from tests.member.harness import TICK_MS, MemoryCluster

ANN = AuthenticatedUser("ann", 7)
NOW = 1_700_000_000.0


# Simple tokens --------------------------------------------------------------------------------
def test_using_a_token_renews_its_ttl():
    tokens = SimpleTokens(ttl_ms=1000)
    used, unused = tokens.create("a", 1, "ann"), tokens.create("b", 2, "bob")
    tokens.advance(900)
    assert tokens.use(used) == "ann"
    tokens.advance(1000)
    assert tokens.use(unused) is None
    tokens.advance(1899)
    assert tokens.use(used) == "ann"
    tokens.advance(2898)
    assert len(tokens) == 1
    tokens.advance(2899)
    assert len(tokens) == 0


def test_a_member_lets_idle_tokens_expire():
    cluster = MemoryCluster(1, token_ttl_ms=3 * TICK_MS)
    tokens = cluster.elect().member.authorization.tokens
    token = tokens.create("a", 1, "ann")
    cluster.tick(2)
    assert tokens.user_of(token) == "ann"
    cluster.tick()
    assert tokens.use(token) is None


def test_a_token_consists_of_letters_and_a_log_index():
    assert SimpleTokens(1).create("letters", 42, "ann") == "letters.42"
    assert index_of("letters.42") == 42
    for broken in ("", "letters", ".42", "letters.", "letters.x", "letters.-1", "a." + "9" * 30, "a.٣"):
        assert index_of(broken) is None


def test_all_tokens_of_a_user_can_be_dropped():
    tokens = SimpleTokens(1000)
    first, second, other = (
        tokens.create("l", index, name) for index, name in enumerate(("ann", "ann", "bob"))
    )
    tokens.drop_user("ann")
    assert [tokens.use(token) for token in (first, second, other)] == [None, None, "bob"]
    tokens.clear()
    assert tokens.use(other) is None


def test_memory_for_tokens_is_bounded(monkeypatch):
    monkeypatch.setattr("miniraft.member.auth.simple_tokens._MAX_TOKENS", 3)
    tokens = SimpleTokens(1000)
    given = []
    for index in range(5):
        tokens.advance(index)
        given.append(tokens.create("l", index, "ann"))
    assert [tokens.use(token) for token in given] == [None, None, "ann", "ann", "ann"]


# Signed tokens --------------------------------------------------------------------------------
def pem(key):
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def public_pem(key):
    return key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )


RSA_KEY = rsa.generate_private_key(65537, 2048)
KEYS = {
    **{f"{family}{bits}": RSA_KEY for family in ("RS", "PS") for bits in (256, 384, 512)},
    "ES256": ec.generate_private_key(ec.SECP256R1()),
    "ES384": ec.generate_private_key(ec.SECP384R1()),
    "ES512": ec.generate_private_key(ec.SECP521R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate(),
}
SECRET = b"0123456789abcdef" * 4


def error_message(function, *arguments):
    with pytest.raises(EtcdError) as caught:
        function(*arguments)
    return caught.value.message


@pytest.mark.medium
@pytest.mark.parametrize("method", KEYS)
def test_a_token_is_verified_with_only_the_public_key(method):
    signing = JwtTokens(JwtOptions(method, 60.0, private_key=pem(KEYS[method])))
    verifying = JwtTokens(JwtOptions(method, 60.0, public_key=public_pem(KEYS[method])))
    token = signing.sign(ANN, NOW)
    assert signing.verify(token, NOW) == ANN
    assert verifying.verify(token, NOW) == ANN
    assert error_message(verifying.sign, ANN, NOW) == "auth: token signing attempted with verify-only key"


def test_both_keys_of_a_pair_may_be_given():
    tokens = JwtTokens(JwtOptions("EdDSA", 60.0, public_pem(KEYS["EdDSA"]), pem(KEYS["EdDSA"])))
    assert tokens.verify(tokens.sign(ANN, NOW), NOW) == ANN


@pytest.mark.parametrize("method", ["HS256", "HS384", "HS512"])
def test_a_shared_secret(method):
    tokens = JwtTokens(JwtOptions(method, 60.0, private_key=SECRET))
    assert tokens.verify(tokens.sign(ANN, NOW), NOW) == ANN


def as_jwk(key, algorithm):
    return jwt.PyJWK(jwt.get_algorithm_by_name(algorithm).to_jwk(key, as_dict=True), algorithm)


def token_with(claims, key, algorithm="HS256"):
    return jwt.encode(claims, as_jwk(key, algorithm), algorithm)


def test_the_claims_are_etcds():
    tokens = JwtTokens(JwtOptions("HS256", 60.0, private_key=SECRET))
    claims = jwt.decode(
        tokens.sign(ANN, NOW), as_jwk(SECRET, "HS256"), algorithms=["HS256"], options={"verify_exp": False}
    )
    assert claims == {"username": "ann", "revision": 7, "exp": int(NOW) + 60}


def test_a_token_expires_even_if_it_was_verified_before():
    tokens = JwtTokens(JwtOptions("HS256", 60.0, private_key=SECRET))
    token = tokens.sign(ANN, NOW)
    assert tokens.verify(token, NOW + 59) == ANN
    assert error_message(tokens.verify, token, NOW + 60) == "etcdserver: invalid auth token"


@pytest.mark.medium
def test_forged_and_malformed_tokens_are_refused():
    tokens = JwtTokens(JwtOptions("RS256", 60.0, private_key=pem(RSA_KEY)))
    good = {"username": "root", "revision": 1, "exp": NOW + 60}
    other_key = rsa.generate_private_key(65537, 2048)
    forged = [
        token_with(good, other_key, algorithm="RS256"),
        token_with(good, RSA_KEY, algorithm="RS512"),  # not the configured method
        token_with(good, "0123456789abcdef" * 4, algorithm="HS256"),
        jwt.encode(good, None, algorithm="none"),
        token_with({**good, "username": 5}, RSA_KEY, algorithm="RS256"),
        token_with({**good, "revision": "1"}, RSA_KEY, algorithm="RS256"),
        token_with({**good, "revision": True}, RSA_KEY, algorithm="RS256"),
        token_with({"username": "root"}, RSA_KEY, algorithm="RS256"),
        token_with({**good, "exp": "late"}, RSA_KEY, algorithm="RS256"),
        token_with({**good, "revision": float("inf")}, RSA_KEY, algorithm="RS256"),
        token_with({**good, "padding": "x" * 10_000}, RSA_KEY, algorithm="RS256"),
        jwt.PyJWS().encode(b"[]", as_jwk(RSA_KEY, "RS256"), algorithm="RS256"),
        "",
        "a.b.c",
        "letters.12",
        "x" * 10_000,
    ]
    for token in forged:
        assert error_message(tokens.verify, token, NOW) == "etcdserver: invalid auth token"
    assert tokens.verify(token_with(good, RSA_KEY, algorithm="RS256"), NOW) == AuthenticatedUser("root", 1)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (JwtOptions("none", 1.0), "sign-method 'none' is not one of HS256"),
        (JwtOptions("HS256", 1.0), "HS256 needs priv-key: a file with the shared secret"),
        (JwtOptions("RS256", 1.0), "RS256 needs priv-key, or pub-key"),
        (JwtOptions("RS256", 1.0, private_key=b"x"), "priv-key does not contain a valid key in PEM"),
        (JwtOptions("ES256", 1.0, private_key=pem(RSA_KEY)), "priv-key contains a key of the wrong type"),
        (JwtOptions("ES256", 1.0, private_key=pem(KEYS["ES384"])), "ES256 needs 256 bits"),
        (
            JwtOptions("RS256", 1.0, public_pem(rsa.generate_private_key(65537, 2048)), pem(RSA_KEY)),
            "pub-key and priv-key do not belong together",
        ),
    ],
)
def test_unusable_keys_are_refused(options, text):
    with pytest.raises(ValueError, match=text):
        JwtTokens(options)


def test_a_token_is_refused_before_its_time_even_if_it_was_verified_before():
    tokens = JwtTokens(JwtOptions("HS256", 60.0, private_key=SECRET))
    token = token_with({"username": "ann", "revision": 7, "nbf": NOW}, SECRET)
    assert tokens.verify(token, NOW) == ANN
    assert error_message(tokens.verify, token, NOW - 1) == "etcdserver: invalid auth token"


def test_claims_that_etcd_does_not_read_may_be_anything():
    tokens = JwtTokens(JwtOptions("HS256", 60.0, private_key=SECRET))
    claims = {"username": "ann", "revision": 7, "sub": 5, "jti": 5, "aud": "other", "iat": NOW + 99}
    assert tokens.verify(token_with(claims, SECRET), NOW) == ANN


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    "secret", [pem(RSA_KEY), b"ssh-rsa AAAA", b'{"kty": "oct"}', b"x"], ids=["pem", "ssh", "jwk", "short"]
)
def test_any_file_is_a_secret(secret):
    tokens = JwtTokens(JwtOptions("HS256", 60.0, private_key=secret))
    token = tokens.sign(ANN, NOW)
    signed, _, signature = token.rpartition(".")
    assert base64.urlsafe_b64decode(signature + "=") == hmac.digest(secret, signed.encode(), "sha256")
    assert tokens.verify(token, NOW) == ANN
    other_method = token_with({"username": "root", "revision": 1}, RSA_KEY, algorithm="RS256")
    assert error_message(tokens.verify, other_method, NOW) == "etcdserver: invalid auth token"
