"""miniraft/pb matches proto/, and can be imported together with other etcd clients."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from google.protobuf import descriptor_pool

from miniraft.pb import rpc_pb2
from tests.support.patience import PATIENCE_SECONDS

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.real_time
def test_generated_modules_are_not_stale():
    command = [sys.executable, str(ROOT / "proto" / "generate.py"), "--check"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert result.returncode == 0, result.stderr


def test_messages_stay_out_of_the_default_pool():
    assert rpc_pb2.DESCRIPTOR.pool is not descriptor_pool.Default()
    try:
        descriptor_pool.Default().FindMessageTypeByName("etcdserverpb.PutRequest")
    except KeyError:
        return
    raise AssertionError("a client library for etcd could not be imported in the same process")


# Declares a message of the same name but with other fields, as a client for an older etcd would.
OTHER_CLIENT = """
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
file = descriptor_pb2.FileDescriptorProto(name="rpc.proto", package="etcdserverpb")
file.message_type.add(name="PutRequest").field.add(name="key", number=1, type="TYPE_BYTES")
added = descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
Theirs = message_factory.GetMessageClass(added.message_types_by_name["PutRequest"])
"""
OURS = "from miniraft.pb.rpc_pb2 import PutRequest\n"
USE_BOTH = """
from google.protobuf.internal import api_implementation
import pickle
ours = pickle.loads(pickle.dumps(PutRequest(key=b"k", lease=1)))
print(api_implementation.Type(), Theirs.FromString(ours.SerializeToString()).key)
"""


@pytest.mark.real_time
@pytest.mark.parametrize("implementation", ["upb", "python"])
@pytest.mark.parametrize("imports", [OURS + OTHER_CLIENT, OTHER_CLIENT + OURS], ids=["before", "after"])
def test_messages_share_a_process_with_those_of_another_client(implementation, imports):
    command = [sys.executable, "-W", "error", "-c", imports + USE_BOTH]
    environment = os.environ | {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": implementation}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert (done.stderr, done.stdout) == ("", f"{implementation} b'k'\n")
