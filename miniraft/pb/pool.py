"""Creates this package's message classes in a descriptor pool of their own.

Other client libraries for etcd register the same message names in the process-wide default pool, where a
second registration fails. The builder that protoc's output calls cannot be used even with another pool: with
the pure Python implementation of protobuf, it also adds every message to the default one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message_factory import GetMessageClass

if TYPE_CHECKING:
    from google.protobuf.descriptor import Descriptor, FileDescriptor
    from google.protobuf.message import Message

POOL = DescriptorPool()


def define(module: dict[str, Any], serialized_file: bytes) -> FileDescriptor:
    """Adds a .proto file to the pool, and its messages and enums to the globals of a module."""
    file = POOL.AddSerializedFile(serialized_file)
    for name, enum in file.enum_types_by_name.items():
        module[name] = EnumTypeWrapper(enum)
        module.update(module[name].items())
    for name, message in file.message_types_by_name.items():
        module[name] = _message_class(message, module["__name__"], name)
    return file


def _message_class(message: Descriptor, module_name: str, path: str) -> type[Message]:
    created = GetMessageClass(message)
    created.__module__ = module_name
    created.__qualname__ = path  # for pickle
    for name, nested in message.nested_types_by_name.items():
        setattr(created, name, _message_class(nested, module_name, f"{path}.{name}"))
    return created
