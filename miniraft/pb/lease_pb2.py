"""Generated from proto/miniraft/pb/lease.proto by `make proto`. Do not edit."""

from miniraft.pb import pool

DESCRIPTOR = pool.define(globals(), b'\n\x17miniraft/pb/lease.proto\x12\x07leasepb\"6\n\x05Lease\x12\n\n\x02ID\x18\x01 \x01(\x03\x12\x0b\n\x03TTL\x18\x02 \x01(\x03\x12\x14\n\x0cRemainingTTL\x18\x03 \x01(\x03\x62\x06proto3')
