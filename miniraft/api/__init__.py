"""The client API: operations, each declared once and served by gRPC and JSON, and the monitoring pages.

The files at the top are the path of a call. `application.py` routes it, `grpc.py` reads it, and `call/`
runs the operation that `operation.py` declares. `callers.py` and `current_rules.py` say who may do what.

    call/       one call, from its request to its response
    admission/  which client is served next in an overload, and the bound on the memory of requests
    services/   the operations, one file for each of etcd's services; a put is in `kv.py`
    responses/  how responses are encoded, and the bound on their memory
    web/        plain HTTP: the JSON gateway, /health and the other pages
    metrics/    what /metrics and `miniraft top` show
"""
