"""A test CA and the certificates that it issues."""

import subprocess


def openssl(home, command):
    subprocess.run(["openssl", *command.split()], cwd=home, check=True, capture_output=True)


def create_ca(home):
    """Creates the directory `home` with ca.crt, and with own.crt and own.key for 127.0.0.1."""
    home.mkdir()
    openssl(
        home,
        "req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=authority -addext keyUsage=critical,keyCertSign -keyout ca.key -out ca.crt",
    )
    issue_certificate(home, "own", "subjectAltName=IP:127.0.0.1")
    return home / "ca.crt"


def issue_certificate(home, name, purpose="extendedKeyUsage=clientAuth"):
    """Issues a certificate and key for the common name `name`."""
    (home / "purpose").write_text(purpose)
    openssl(home, f"req -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.csr")
    openssl(
        home,
        f"x509 -req -in {name}.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 1 -extfile purpose -out {name}.crt",
    )
    return {"cert_file": str(home / f"{name}.crt"), "key_file": str(home / f"{name}.key")}
