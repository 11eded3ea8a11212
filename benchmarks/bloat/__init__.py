"""The search for bloat: workloads after which miniraft's database is larger than etcd's."""
