"""Generated from proto/miniraft/pb/reflection_v1alpha.proto by `make proto`. Do not edit."""

from miniraft.pb import pool, reflection_pb2

DESCRIPTOR = pool.define(globals(), b'\n$miniraft/pb/reflection_v1alpha.proto\x12\x17grpc.reflection.v1alpha\x1a\x1cminiraft/pb/reflection.proto2\x89\x01\n\x10ServerReflection\x12u\n\x14ServerReflectionInfo\x12+.grpc.reflection.v1.ServerReflectionRequest\x1a,.grpc.reflection.v1.ServerReflectionResponse(\x01\x30\x01\x62\x06proto3')
