"""Setting a password again, as some configuration tools do at every run."""

import bcrypt
import grpc
import pytest

from miniraft.pb import rpc_pb2 as rpc
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.real_time


def set_password(api, password):
    """Sets root's password, which is `secret` until then."""
    token = api.post("/v3/auth/authenticate", {"name": "root", "password": "secret"}).json["token"]
    change = {"name": "root", "password": password}
    assert api.post("/v3/auth/user/changepw", change, {"Authorization": token}).status == 200


def test_a_watch_survives_the_same_password_but_not_another(api):
    (token,) = api.enable_users()
    request = rpc.WatchRequest(create_request={"key": b"k"}).SerializeToString()
    watch = api.own_channel.stream_stream(
        "/etcdserverpb.Watch/Watch", response_deserializer=rpc.WatchResponse.FromString
    )
    responses = watch(iter([request]), metadata=[("token", token)], timeout=PATIENCE_SECONDS)
    assert next(responses).created

    set_password(api, "secret")
    api.put(b"k", b"seen")
    assert next(responses).events[0].kv.value == b"seen"

    set_password(api, "another")
    with pytest.raises(grpc.RpcError, match="create the watch again"):
        next(responses)


def test_the_same_password_gets_a_new_hash_if_the_cost_has_changed(api):
    api.enable_users()
    users = api.service.authorization.users
    costly = users.user("root").password.replace(b"$04$", b"$05$")  # serves as the salt
    api.do(users.change_password, "root", bcrypt.hashpw(b"secret", costly))
    set_password(api, "secret")
    assert users.user("root").password.split(b"$")[2] == b"04"
