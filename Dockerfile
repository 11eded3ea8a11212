# One image for every member: the server, the page, etcdctl-py and the certificate maker.
FROM python:3.13-slim
WORKDIR /var/lib/miniraft
ENV PYTHONUNBUFFERED=1 PYTHONPATH=/source PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
# Dependencies and entry points have their own layer, so a code change needs neither pip nor a network.
COPY pyproject.toml /source/
RUN groupadd --gid 10001 miniraft \
    && useradd --uid 10001 --gid miniraft --no-create-home --home-dir /var/lib/miniraft miniraft \
    && install -d -o miniraft -g miniraft -m 0700 /var/lib/miniraft \
    && install -d -o miniraft -g miniraft -m 0755 /certs \
    && touch /source/README.md /source/LICENSE \
    && pip install '/source[s3]'
# etcd's names, so that manifests and `kubectl exec` lines written for etcd's image work with this one.
RUN cd /usr/local/bin && ln -s miniraft etcd && ln -s etcdctl-py etcdctl && ln -s etcdutl-py etcdutl
COPY . /source
# Members cannot write bytecode, so it is compiled here. The import compiles the standard library modules in use,
# which the base image ships without bytecode.
RUN python -m compileall -q /source && python -c 'import miniraft.server.server'
# A number, because Kubernetes cannot check `runAsNonRoot` against a name. kubeadm's static pod names no user, and only
# root can read its keys and data: for it, build with `--build-arg USER_ID=0`.
ARG USER_ID=10001
USER $USER_ID
EXPOSE 2379 2380
# Checks /readyz on the metrics listener, which has no TLS; a member without a leader is not healthy. The start period
# allows for five members starting at once on a small machine; a member that is ready earlier is healthy immediately.
# Bash runs the check because starting Python for it would use more processor time than an idle member.
HEALTHCHECK --interval=3s --timeout=10s --start-period=600s --retries=3 \
    CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/2381 && echo $'GET /readyz HTTP/1.0\\r\\n\\r' >&3 && grep -q '200 OK' <&3"]
CMD ["miniraft", "--data-dir=/var/lib/miniraft/data", "--listen-client-urls=http://0.0.0.0:2379", \
     "--advertise-client-urls=http://127.0.0.1:2379", "--listen-metrics-urls=http://127.0.0.1:2381"]
