"""A simulated machine for the scripts: stand-ins for the programs that change a machine, and empty system directories."""

import shutil
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
STAND_INS = """apt-cache apt-get busybox cargo containerd coredns ctr docker dpkg-query etcd helm ip kind kube-apiserver
    kube-controller-manager kube-proxy kube-scheduler kubeadm kubectl kubelet nft skopeo ss umoci""".split()
# The PATH has no other real programs.
PROGRAMS = """awk basename bash cat chmod chown cp cut date dirname env find findmnt flock grep head install ln ls mkdir mktemp mv nohup
    python3 readlink realpath rm rmdir sed seq setsid sleep sort tail tar touch tr wc""".split()
# These download or compile programs.
SKIPPED = ["hack/kubernetes/tools.sh", "hack/toolchains.sh", "packaging/image/rootfs.sh"]
SYSTEM_DIRECTORIES = ["/proc/sys", "/run", "/sys/fs/cgroup", "/usr/libexec", "/var/lib", "/var/log"]
SYSTEM_FILES = {
    "/proc/sys/kernel/random/boot_id": "first",
    "/proc/sys/kernel/panic": "0",
    "/proc/sys/net/ipv4/ip_forward": "0",
    "/sys/fs/cgroup/cgroup.controllers": "",
}


def write(path, text=""):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(f"{text}\n")


def system_files():
    """Returns every path in the system directories, with the contents of each file."""
    paths = [path for directory in SYSTEM_DIRECTORIES for path in Path(directory).rglob("*")]
    return {str(path): path.is_file() and path.read_text() for path in paths}


class Machine(unittest.TestCase):
    """Gives each test its own machine, with a copy of the scripts of `checkout`. Needs the namespaces of run.py."""

    checkout = None

    def setUp(self):
        self.home = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.home)
        self.state = self.home / "state"
        self.cluster = self.home / ".cache/milena/kubernetes/run"
        for directory in ["hack", "packaging", "charts"]:
            shutil.copytree(self.checkout / directory, self.home / directory)
        for script in SKIPPED:
            write(self.home / script, "#!/bin/sh")
        for directory in ["packages", "kind", "tables", "links"]:
            (self.state / directory).mkdir(parents=True)
        write(self.state / "sockets")
        self.install_programs(self.cluster.with_name("bin"))
        for directory in SYSTEM_DIRECTORIES:
            subprocess.run(["mount", "--no-mtab", "-t", "tmpfs", "tmpfs", directory], check=True)
            self.addCleanup(subprocess.run, ["umount", "--no-mtab", directory], check=True)
        for path, text in SYSTEM_FILES.items():
            write(path, text)

    def install_programs(self, directory):
        directory.mkdir(parents=True)
        stand_in = shutil.copy(HERE / "stand_in.sh", self.home)
        for name in STAND_INS:
            (directory / name).symlink_to(stand_in)
        for name in PROGRAMS:
            (directory / name).symlink_to(shutil.which(name, path="/usr/bin:/bin"))
        self.environment = {"PATH": str(directory), "HOME": str(self.home), "STATE": str(self.state)}

    def script(self, path, *arguments, **variables):
        command = [self.home / path, *arguments]
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.run(command, env=self.environment | variables, stdin=subprocess.DEVNULL, timeout=120, **output)

    def succeed(self, path, *arguments):
        result = self.script(path, *arguments)
        self.assertEqual(result.returncode, 0, result.stdout)

    def assert_failed(self, result, message):
        self.assertNotEqual(result.returncode, 0, result.stdout)
        self.assertIn(message, result.stdout)

    def add(self, kind, *names):
        for name in names:
            write(self.state / kind / name)

    def names(self, kind):
        return {path.name for path in (self.state / kind).iterdir()}

    def wait_for(self, path):
        deadline = time.monotonic() + 60
        while not Path(path).exists():
            self.assertLess(time.monotonic(), deadline, f"{path} does not appear")
            time.sleep(0.02)
