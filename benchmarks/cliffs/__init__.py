"""A search for requests on which miniraft spends much more processor time than etcd."""
