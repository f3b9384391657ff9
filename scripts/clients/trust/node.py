"""Certificates, and nodes that use them. Everything lies in one temporary folder and ends with the program."""

import atexit
import itertools
import os
import random
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
from pathlib import Path

from waiting import until

from .client import PASSWORDS, Client

ROOT = Path(__file__).resolve().parents[3]
WORK = Path(tempfile.mkdtemp(prefix="ringbolt-trust."))
PROCESSES = []
PORTS = itertools.count(random.randrange(12_000, 18_000))
CLAIMS = []
MODULES = "org.apache.kafka.common.security"
PLAIN_USERS = " ".join(f'user_{name}="{password}"' for name, password in PASSWORDS.items())
PLAIN_JAAS = f'{MODULES}.plain.PlainLoginModule required username="admin" password="{PASSWORDS["admin"]}" {PLAIN_USERS};'


@atexit.register
def finish():
    for process in PROCESSES:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    shutil.rmtree(WORK, ignore_errors=True)


def spawn(*words, **options):
    process = subprocess.Popen(words, start_new_session=True, **options)
    PROCESSES.append(process)
    return process


def equal(got, wanted):
    assert got == wanted, f"{got!r:.600} instead of {wanted!r:.600}"


def wait_for(what, condition, seconds=30):
    return until(condition, what, seconds, pause=0.1)


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def free_port():
    """A UDP socket of the same number keeps other suites off it."""
    for port in PORTS:
        claim = socket.socket(type=socket.SOCK_DGRAM)
        try:
            claim.bind(("127.0.0.1", port))
        except OSError:
            claim.close()
            continue
        CLAIMS.append(claim)
        if not listens(port):
            return port


def openssl(words, stdin=b""):
    done = subprocess.run(["openssl", *words.split()], input=stdin, capture_output=True, cwd=WORK)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def certificate(name, subject=None, by="ca", key="ec -pkeyopt ec_paramgen_curve:P-256"):
    """Writes NAME.key, NAME.crt, and NAME.pem with both."""
    signed = f"-CA {by}.crt -CAkey {by}.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    signed = signed if by else "-addext keyUsage=keyCertSign"
    openssl(f"req -x509 -nodes -newkey {key} -keyout {name}.key -out {name}.crt -subj {subject or '/CN=' + name} {signed}")
    (WORK / f"{name}.pem").write_text((WORK / f"{name}.key").read_text() + (WORK / f"{name}.crt").read_text())
    return WORK / f"{name}.pem"


def tls(identity=None, version=ssl.TLSVersion.TLSv1_3):
    context = ssl.create_default_context(cafile=WORK / "ca.crt")
    context.maximum_version = version
    if identity:
        context.load_cert_chain(identity)
    return context


def write_properties(name, settings):
    (WORK / name).write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return str(WORK / name)


class Node:
    """`listeners` maps names to protocols. The first one is the default for clients. "admin" is a super user."""

    def __init__(self, name, listeners, settings=()):
        self.name, self.protocols, self.log = name, listeners, WORK / f"{name}.log"
        self.ports = {listener: free_port() for listener in listeners}
        self.settings = KEYSTORE | TRUSTSTORE | {
            "listeners": ",".join(f"{listener}://127.0.0.1:{port}" for listener, port in self.ports.items()),
            "listener.security.protocol.map": ",".join(map(":".join, listeners.items())),
            "log.dirs": WORK / f"{name}.data",
            "shards": 2,
            "shards.placement": "fixed",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:admin;User:CN=node",
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        }
        for listener, protocol in listeners.items():
            if "SASL" in protocol:
                self.settings[f"listener.name.{listener.lower()}.plain.sasl.jaas.config"] = PLAIN_JAAS
        self.settings.update(settings)
        self.environment = {}

    def start(self, lines="info,net::server=debug,security=debug"):
        self.file = write_properties(f"{self.name}.properties", self.settings)
        environment = os.environ | self.environment | {"RINGBOLT_LOG_FILTER": f"{lines},openraft=warn"}
        with open(self.log, "a") as log:
            self.process = spawn(BINARY, "--config", self.file, stdout=log, stderr=log, env=environment)
        return self

    def ready(self, seconds=30):
        wait_for(f"{self.name} listens", lambda: self.process.poll() is not None or all(map(listens, self.ports.values())), seconds)
        assert self.process.poll() is None, self.log.read_text()[-1500:]
        return self

    def kill(self):
        assert self.process.poll() is None, f"{self.name} has ended by itself"
        self.process.kill()
        self.process.wait()
        # The kernel closes a ring's sockets after the process has ended. Until then `ready` would take them for a new start's.
        wait_for(f"the ports of {self.name} close", lambda: not any(map(listens, self.ports.values())), 30)

    def command(self, *words):
        words = [BINARY, *words, "--config", self.file]
        done = subprocess.run(words, capture_output=True, text=True, timeout=60, env=os.environ | self.environment)
        return done.stdout + done.stderr

    def connect(self, listener=None, context=None, **options):
        listener = listener or next(iter(self.ports))
        return Client(self.ports[listener], (context or TLS) if "SSL" in self.protocols[listener] else None, **options)

    def login(self, user="admin", listener=None, **options):
        return self.connect(listener, **options).plain(user)


def cluster(name, count, between, settings=(), environment=()):
    """Starts nodes that are broker and controller, and speak the protocol `between` to each other."""
    listeners = {"CLIENT": "SASL_SSL", "REPLICATION": between, "CONTROLLER": between}
    nodes = {number: Node(f"{name}-{number}", listeners, settings) for number in range(1, count + 1)}
    shared = {
        "process.roles": "broker,controller",
        "cluster.id": name,
        "controller.quorum.voters": ",".join(f"{number}@127.0.0.1:{node.ports['CONTROLLER']}" for number, node in nodes.items()),
        "controller.listener.names": "CONTROLLER",
        "inter.broker.listener.name": "REPLICATION",
        "listener.name.controller.ssl.client.auth": "required" if between == "SSL" else "none",
        "listener.name.replication.ssl.client.auth": "required" if between == "SSL" else "none",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "sasl.mechanism.controller.protocol": "PLAIN",
    }
    for number, node in nodes.items():
        node.settings |= shared | dict(settings) | {"node.id": number}
        node.environment.update(environment)
        node.start()
    return [node.ready() for node in nodes.values()]


def command_line(address, settings, *words, environment=(), stdin=""):
    """Runs `ringbolt` as a client with these properties. It returns whether that succeeded, and all output."""
    file = write_properties(f"{os.urandom(8).hex()}.client", settings)
    words = [BINARY, *words, "-b", address, "--command-config", file]
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=60, env=os.environ | dict(environment))
    return done.returncode == 0, done.stdout + done.stderr


def installed(name):
    """Installs a set of scripts/clients/install, and returns its folder."""
    if status := subprocess.call([ROOT / "scripts/clients/install", name]):
        sys.exit(status)
    return subprocess.check_output([ROOT / "scripts/clients/install", "--where", name], text=True).strip()


signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
if "--help" in sys.argv:
    print(sys.modules["__main__"].__doc__)
    sys.exit()
if not os.environ.get("RINGBOLT"):
    subprocess.run("cargo build --release --locked --quiet --package operate --bin ringbolt".split(), cwd=ROOT, check=True)
BINARY = os.path.abspath(os.environ.get("RINGBOLT") or f"{os.environ.get('CARGO_TARGET_DIR', ROOT / 'target')}/release/ringbolt")
certificate("ca", by=None)
KEYSTORE = {"ssl.keystore.type": "PEM", "ssl.keystore.location": certificate("node", key="rsa:2048")}
TRUSTSTORE = {"ssl.truststore.type": "PEM", "ssl.truststore.location": WORK / "ca.crt"}
TLS = tls()
