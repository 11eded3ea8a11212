"""The operations of the API: one file for each gRPC service, and the parts that only they use."""
