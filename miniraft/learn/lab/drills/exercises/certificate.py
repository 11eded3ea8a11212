"""Renew etcd's expired server certificate."""

from __future__ import annotations

from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.drill import TROUBLESHOOTING, Drill
from miniraft.learn.lab.drills.judge import Unsolved
from miniraft.learn.lab.drills.pki import expire, server_certificate_problem

MIN_DAYS = 90


class Certificate(Drill):
    """The learner renews etcd's expired server certificate. A new key or file name is accepted."""

    title = "Renew an expired certificate"
    topic = TROUBLESHOOTING
    order = 50

    def prepare(self) -> None:
        self.start_cluster([self.cp1])
        self.put_keys()
        self.progress("letting a year pass")
        expire(self.cp1, self.cp1.pki / "server.crt")
        self.judge.close()
        control.ask(self.site, restart=[self.cp1.name])

    def task(self) -> str:
        return f"""
            Since yesterday, no client can connect to the etcd on the node cp1, although its pod is running.
            The cluster was set up a year ago.

            Repair this for at least {MIN_DAYS} days. The clients' files must stay as they are, and etcd
            must go on requiring TLS.
            """

    def hints(self) -> list[str]:
        return [
            "See `miniraft drill logs cp1`, and `openssl x509 -noout -enddate -in FILE` for the certificates "
            "that the manifest names.",
            "The new certificate must be signed with ca.key in pki/etcd, not the one in pki, and needs the "
            "subject alternative names of the old one: `openssl x509 -noout -text -in FILE`.",
            "On a real node, `kubeadm certs renew etcd-server` does it. Without kubeadm: `openssl req -new` "
            "with the old key, then `openssl x509 -req` with -CA, -CAkey, -days and -extfile.",
        ]

    def solution(self) -> str:
        return """
            echo "On a real node: kubeadm certs check-expiration; kubeadm certs renew etcd-server"
            PKI=cp1/etc/kubernetes/pki/etcd
            openssl x509 -noout -enddate -in $PKI/server.crt
            openssl req -new -key $PKI/server.key -subj /CN=cp1 -out server.csr
            echo 'subjectAltName = DNS:cp1, DNS:localhost, IP:127.0.0.1, IP:::1' > server.ext
            echo 'extendedKeyUsage = serverAuth, clientAuth' >> server.ext
            openssl x509 -req -in server.csr -extfile server.ext -days 365 -sha256 \\
                -CA $PKI/ca.crt -CAkey $PKI/ca.key -CAserial ca.srl -CAcreateserial -out $PKI/server.crt
            echo "etcd reads the file again by itself. Kubernetes' own components need a restart."
            """

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        file = self.judge.pod(self.cp1).host_paths["cert-file"]
        if problem := server_certificate_problem(self.site, self.cp1, file, MIN_DAYS):
            raise Unsolved(f"The server certificate {self.site.short(file)} {problem}.")
        self.judge.expect_keys(self.cp1)
        return "Clients that trust the original CA can connect again."
