"""The image's health check, run without a container."""

import os
import subprocess

from harness import ROOT


def test_health_script_finds_the_address_in_a_multiline_command(tmp_path):
    cmdline = tmp_path / "cmdline"
    script = (ROOT / "docker/sarsen-health").read_text().replace("/proc/1/cmdline", str(cmdline))
    script = 'curl() { echo "$@"; }\n' + script
    config = tmp_path / "config.yaml"
    config.write_text('console-address: ":9001"\r\naddress: ":9200"\r\noptions:\n  ftp:\n    address: ":8021"\n')
    for command, port in [
        ("sarsen\0server\0-address\0:9100\0-console-address\0:9001", 9100),
        (f"sarsen\0server\0--config\0{config}\0--address\0:9100", 9200),
        ("sarsen\0server\0/data", 9000),
        ("sarsen\0server\0--address\0:9100\0--console-address\0:9001", 9100),
        ("sh\0-c\0sarsen server --address \\\n  ':9100' /data", 9100),
        ("sh\0-c\0sarsen server /data \\\n--address=:9100\n", 9100),
        ("sh\0-c\0sarsen server /data \\\n\t--address :9100; exit", 9100),
    ]:
        cmdline.write_text(command + "\0")
        arguments = subprocess.check_output(["sh", "-c", script], env={"PATH": os.defpath}, text=True)
        assert arguments.split()[-1] == f"http://127.0.0.1:{port}/minio/health/ready?root=true", command
