"""A search for requests on which miniraft spends much more CPU time than etcd."""
