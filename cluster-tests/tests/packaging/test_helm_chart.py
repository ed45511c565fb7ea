"""The Helm chart. Run by `scripts/soak packaging`.

There is no Kubernetes here. `start_pod` does what the kubelet would do with the rendered pod.
tests/kubernetes uses a real one.
"""

import base64
import contextlib
import re
import shutil
import subprocess
import textwrap

import pytest
import yaml

from harness import BINARY, PASSWORD, ROOT, SECRET, USER, wait_until
from harness.logs import ServerLog, read_file
from harness.sandbox import ENVIRONMENT, Sandbox

pytestmark = pytest.mark.slow

CHART = ROOT / "packaging/helm/sarsen"
HELM = shutil.which("helm") or ROOT / ".tools/helm/bin/helm"
REQUIRED = {"image": {"repository": "example/sarsen"}, "rootUser": USER, "rootPassword": PASSWORD}
TLS = {"tls": {"enabled": True, "certSecret": "certificate", "publicCrt": "tls.crt", "privateKey": "tls.key"}}
COMMON_MINIO_VALUES = {
    "replicas": 8,
    "drivesPerNode": 2,
    "persistence": {"size": "1Ti", "storageClass": "local", "annotations": {"a": "b"}},
    "resources": {"limits": {"memory": "4Gi"}},
    "service": {"type": "NodePort", "port": "80", "nodePort": 32000},
    "ingress": {"enabled": True, "hosts": ["s3.example.com"], "tls": [{"secretName": "ingress"}]},
    "environment": {"MINIO_REGION": "eu", "SARSEN_LIMITS_USER_BUCKETS": 1000000},
    "nodeSelector": {"disk": "nvme"},
    "tolerations": [{"key": "storage", "operator": "Exists"}],
    "affinity": {"nodeAffinity": {}},
    "users": [],
}
SETUP = {
    "buckets": [
        {"name": "2024", "policy": "download", "purge": False, "versioning": True, "objectlocking": False},
        {"name": "locked", "versioning": False, "objectlocking": True},
    ],
    "users": [
        {"accessKey": "ann@example.com", "secretKey": SECRET, "policy": "readonly, diagnostics"},
        {"accessKey": "bob", "existingSecret": "users", "existingSecretKey": "bob", "enabled": False},
    ],
    "groups": [{"name": "staff", "members": ["bob"]}],
    "settings": {"api": {"requests_max": 1000000}},
}


def policy_with(**fields):
    return {"policies": [{"name": "own", "statements": [{"actions": ["s3:*"], **fields}]}]}


def helm(*arguments, values, chart=CHART):
    command = [HELM, *arguments, chart, "--namespace", "storage", "--values", "-"]
    return subprocess.run(command, input=yaml.safe_dump({**REQUIRED, **values}), capture_output=True, text=True)


def role(manifest):
    """Returns the kind, with a prefix for the console and the setup file, or `Headless` for that Service."""
    if manifest.get("spec", {}).get("clusterIP") == "None":
        return "Headless"
    return manifest["metadata"]["name"].partition("sarsen-")[2].capitalize() + manifest["kind"]


def render(values):
    """Returns the manifests by their `role`."""
    result = helm("template", "sarsen", values=values)
    assert result.returncode == 0, result.stderr
    return {role(manifest): manifest for manifest in yaml.safe_load_all(result.stdout)}


def pod_spec(manifests):
    return manifests["StatefulSet"]["spec"]["template"]["spec"]


def variables(manifests):
    return {variable["name"]: variable.get("value") for variable in pod_spec(manifests)["containers"][0]["env"]}


def setup_files(manifests):
    """Returns the files of the setup Secret by their path in the pod."""
    return {
        f"/setup/{name}": base64.b64decode(data).decode() for name, data in manifests["SetupSecret"]["data"].items()
    }


def parse_setup_file(manifests):
    return yaml.safe_load(setup_files(manifests)[variables(manifests)["SARSEN_SETUP_FILE"]])


def claims(manifests):
    templates = manifests["StatefulSet"]["spec"].get("volumeClaimTemplates", [])
    return {claim["metadata"]["name"]: claim["spec"] for claim in templates}


@pytest.mark.parametrize("values", [{}, {"mode": "standalone"}, TLS, COMMON_MINIO_VALUES, SETUP])
def test_lint_passes(values):
    result = helm("lint", "--strict", values=values)
    assert result.returncode == 0, result.stdout + result.stderr


def test_chart_defaults_to_the_version_of_the_binary():
    version = subprocess.check_output([BINARY, "--version"], text=True).split()[1]
    assert pod_spec(render({}))["containers"][0]["image"] == f"example/sarsen:{version}"


def test_values_in_the_manual_render():
    for block in re.findall(r"```yaml\n(.*?) *```", (ROOT / "docs/deploy/containers.md").read_text(), re.DOTALL):
        render({"rootUser": "", "rootPassword": "", "existingSecret": "a", **yaml.safe_load(textwrap.dedent(block))})


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"image": {"repository": ""}}, "image.repository"),
        ({"rootPassword": ""}, "no valid root credentials"),
        ({"existingSecret": "root"}, "conflicts with rootUser"),
        ({"buckets": [{"name": "photos", "purge": True}]}, "never deletes data"),
        ({"users": [{"accessKey": "ann"}]}, "needs one secret key"),
        ({"users": [{**SETUP["users"][1], "secretKey": SECRET}]}, "needs one secret key"),
        ({"svcaccts": [{"user": "ann"}]}, "svcaccts"),
        (policy_with(condition=[{"Bool": {"a": "true"}}]), "condition"),
        (policy_with(conditions=[{"Bool": None}]), "conditions"),
        (policy_with(conditions=[{"Bool": ""}]), "Bool is invalid"),
        (policy_with(conditions=[{"Bool": "a: true"}]), "Bool is invalid"),
        (policy_with(conditions=[{"Bool": '"a": "true"}, "Null": {"b": "true"'}]), "Bool is invalid"),
        (policy_with(conditions=[{"Bool": '"a": "true", "a": "false"'}]), "repeats a key"),
        (policy_with(conditions=[{"Bool": '"a": "true"'}, {"Bool": {"a": False}}]), "repeats a key"),
        ({"policies": [{"name": "read"}]}, "policies"),
        ({"oidc": {"enabled": True}}, "oidc"),
        ({"pools": 2}, "pools"),
        ({"mode": "gateway"}, "mode"),
        ({"replicas": 1}, "at least 2 replicas"),
        ({"persistence": {"subPath": "minio"}}, "subPath"),
        ({"persistence": {"enabled": False}}, "needs persistent volumes"),
        ({"persistence": {"existingClaim": "old"}}, "existingClaim"),
        ({"tls": {"enabled": True}}, "tls.certSecret"),
        ({"ingress": {"enabled": True}}, "ingress.hosts"),
        ({"securityContext": {"runAsUser": 0}}, "runAsUser"),
        ({"environment": {"MINIO_VOLUMES": "/export"}}, "MINIO_VOLUMES"),
    ],
)
def test_unsupported_values_are_rejected(values, message):
    result = helm("template", "sarsen", values=values)
    assert result.returncode != 0
    assert message in result.stderr


@pytest.mark.parametrize(
    ("installed", "requested", "message"),
    [
        ({}, {"replicas": 12, **TLS}, ""),
        ({}, {"replicas": 3, "shrinkTo": 3}, ""),
        ({"mode": "standalone"}, {"mode": "standalone", "replicas": 1}, ""),
        ({"replicas": 12}, {"replicas": 3}, "from 12 to 3"),
        ({}, {"replicas": 3, "shrinkTo": 4}, "drain them"),
        ({}, {"replicas": 5, "shrinkTo": 4}, "set shrinkTo=0"),
        ({"drivesPerNode": 2}, {"drivesPerNode": 4}, "the drives cannot change"),
        ({}, {"mode": "standalone"}, "the drives cannot change"),
    ],
)
def test_upgrade_can_only_add_pods_or_remove_confirmed_ones(installed, requested, message, tmp_path):
    chart = shutil.copytree(CHART, tmp_path / "chart")
    # This template stands in for the lookup, which needs Kubernetes.
    check = '{{ include "sarsen.validateLayout" (dict "root" . "installed" .Values.global) }}'
    (chart / "templates/upgrade.yaml").write_text(check)
    result = helm("template", "sarsen", values={**requested, "global": render(installed)["StatefulSet"]}, chart=chart)
    assert bool(result.returncode) == bool(message) and message in result.stderr, result.stderr


def test_common_minio_values_reach_the_manifests():
    manifests = render(COMMON_MINIO_VALUES)
    pod = pod_spec(manifests)
    (container,) = pod["containers"]
    assert container["args"][1] == "http://sarsen-{0...7}.sarsen-svc.storage.svc.cluster.local:9000/data{1...2}"
    assert {"name": "SARSEN_LIMITS_USER_BUCKETS", "value": "1000000"} in container["env"]
    assert {"name": "MINIO_REGION", "value": "eu"} in container["env"]
    assert container["resources"]["limits"] == {"memory": "4Gi"}
    for key in "nodeSelector", "tolerations", "affinity":
        assert pod[key] == COMMON_MINIO_VALUES[key]
    assert {
        name: (claim["storageClassName"], claim["resources"]["requests"]["storage"])
        for name, claim in claims(manifests).items()
    } == {"data1": ("local", "1Ti"), "data2": ("local", "1Ti"), "state": ("local", "1Gi")}
    assert manifests["Service"]["spec"]["ports"] == [
        {"name": "http", "port": 80, "targetPort": 9000, "nodePort": 32000}
    ]
    (rule,) = manifests["Ingress"]["spec"]["rules"]
    assert rule["http"]["paths"][0]["backend"]["service"] == {"name": "sarsen", "port": {"number": 80}}


def test_service_can_publish_the_unready_pods_of_a_replaced_primary():
    assert "publishNotReadyAddresses" not in render({})["Service"]["spec"]
    assert render({"service": {"publishNotReadyAddresses": True}})["Service"]["spec"]["publishNotReadyAddresses"]


def test_setup_file_is_empty_by_default():
    assert not any(parse_setup_file(render({})).values())


def test_buckets_and_users_are_translated():
    manifests = render(SETUP)
    setup = parse_setup_file(manifests)
    assert setup["buckets"] == [
        {"name": "2024", "anonymous": "download", "versioning": True},
        {"name": "locked", "objectLock": True},
    ]
    ann, bob = setup["users"]
    assert setup_files(manifests)[ann["secretKey"]["file"]] == SECRET
    assert ann["policies"] == ["readonly", "diagnostics"]
    assert bob == {"accessKey": "bob", "secretKey": {"file": "/user-secrets/users/bob"}, "enabled": False}
    assert (setup["groups"], setup["settings"]) == (SETUP["groups"], SETUP["settings"])
    assert SECRET not in str(manifests)


def test_all_conditions_of_a_statement_are_kept():
    conditions = [
        {"StringLike": r'"aws:username": "a\":*", "s3:prefix": ["", "b/"]'},
        {"StringLike": {"aws:Referer": "c"}, "Bool": {"aws:SecureTransport": False}},
    ]
    (policy,) = parse_setup_file(render(policy_with(effect="Deny", resources=["*"], conditions=conditions)))["policies"]
    expected = {
        "StringLike": {"aws:username": 'a":*', "s3:prefix": ["", "b/"], "aws:Referer": "c"},
        "Bool": {"aws:SecureTransport": False},
    }
    assert policy["document"]["Statement"] == [
        {"Effect": "Deny", "Action": ["s3:*"], "Resource": ["*"], "Condition": expected}
    ]


@pytest.mark.parametrize(
    ("values", "url"),
    [
        ({"ingress": {"hosts": ["disabled.example"]}}, "http://sarsen.storage.svc.cluster.local:9000"),
        ({"ingress": {"enabled": True, "hosts": ["*.s3.example", "s3.example", "other"]}}, "http://s3.example"),
        (COMMON_MINIO_VALUES, "https://s3.example.com"),
        ({"environment": {"MINIO_SERVER_URL": "https://own.example"}}, "https://own.example"),
    ],
)
def test_server_url_follows_the_ingress(values, url):
    assert [value for name, value in variables(render(values)).items() if name.endswith("SERVER_URL")] == [url]


def test_pods_request_cpu_time():
    assert pod_spec(render({}))["containers"][0]["resources"]["requests"]["cpu"]


def test_service_account_is_created_or_named():
    created = render({"serviceAccount": {"annotations": {"role": "storage"}}})
    metadata = created["ServiceAccount"]["metadata"]
    assert (metadata["name"], metadata["annotations"]) == (pod_spec(created)["serviceAccountName"], {"role": "storage"})
    named = render({"serviceAccount": {"create": False, "name": "own"}})
    assert "ServiceAccount" not in named and pod_spec(named)["serviceAccountName"] == "own"


def test_console_has_its_own_service_and_ingress():
    manifests = render({"consoleService": {"port": 81}, "consoleIngress": {"enabled": True, "hosts": ["ui.example"]}})
    assert "Ingress" not in manifests
    assert "--console-address=:9001" in pod_spec(manifests)["containers"][0]["args"]
    assert manifests["ConsoleService"]["spec"]["ports"] == [{"name": "http", "port": 81, "targetPort": 9001}]
    (rule,) = manifests["ConsoleIngress"]["spec"]["rules"]
    assert rule["http"]["paths"][0]["backend"]["service"] == {"name": "sarsen-console", "port": {"number": 81}}


def test_websites_are_off_by_default_and_have_their_own_service_and_ingress():
    assert "website" not in str(render({}))
    manifests = render({"website": {"enabled": True}, "websiteIngress": {"enabled": True, "hosts": ["*.example"]}})
    assert "--website-address=:9002" in pod_spec(manifests)["containers"][0]["args"]
    assert manifests["WebsiteService"]["spec"]["ports"] == [{"name": "http", "port": 9002, "targetPort": 9002}]
    (rule,) = manifests["WebsiteIngress"]["spec"]["rules"]
    assert rule["http"]["paths"][0]["backend"]["service"] == {"name": "sarsen-website", "port": {"number": 9002}}


def test_existing_secret_replaces_the_charts_secret():
    manifests = render({"rootUser": "", "rootPassword": "", "existingSecret": "root"})
    assert "Secret" not in manifests
    environment = pod_spec(manifests)["containers"][0]["env"]
    assert {variable["valueFrom"]["secretKeyRef"]["name"] for variable in environment[:2]} == {"root"}


@pytest.mark.parametrize("persistence", [{}, {"enabled": False}, {"existingClaim": "old"}])
def test_every_mount_has_one_volume_in_standalone_mode(persistence):
    manifests = render({"mode": "standalone", "persistence": persistence})
    pod = pod_spec(manifests)
    volumes = [*claims(manifests), *(volume["name"] for volume in pod["volumes"])]
    assert sorted(volumes) == sorted(mount["name"] for mount in pod["containers"][0]["volumeMounts"])
    assert "PodDisruptionBudget" not in manifests


def test_pods_start_together_and_stop_one_at_a_time():
    manifests = render({"podLabels": {"app.kubernetes.io/name": "other"}})
    spec = manifests["StatefulSet"]["spec"]
    assert (spec["podManagementPolicy"], spec["updateStrategy"]["type"]) == ("Parallel", "OnDelete")
    assert spec["serviceName"] == manifests["Headless"]["metadata"]["name"]
    assert manifests["Headless"]["spec"]["publishNotReadyAddresses"]
    assert manifests["PodDisruptionBudget"]["spec"] == {"maxUnavailable": 1, "selector": spec["selector"]}
    for service in "Service", "Headless":
        assert manifests[service]["spec"]["selector"] == spec["template"]["metadata"]["labels"]


def start_pod(stack, manifests, sandbox):
    """Runs the container in a sandbox that has the image's files, variables and entrypoint."""
    pod = pod_spec(manifests)
    (container,) = pod["containers"]
    user, group = pod["securityContext"]["runAsUser"], pod["securityContext"]["fsGroup"]
    secrets = {volume["name"]: volume["secret"] for volume in pod["volumes"] if "secret" in volume}
    sandbox.shell("touch /usr/bin/sarsen; mount --bind /mnt/sarsen /usr/bin/sarsen")
    for mount in container["volumeMounts"]:
        path, volume = mount["mountPath"], f"/mnt/{mount['name']}"
        sandbox.shell(f"install -d -m 2775 -g {group} {volume}; mkdir -p {path}; mount --bind {volume} {path}")
        if mount["name"] == "setup":
            for file, text in setup_files(manifests).items():
                sandbox.write(file, text)
            continue
        if mount["name"] not in secrets:
            sandbox.shell(f"mkdir -m 700 {path}/lost+found")
            continue
        # The kubelet links the files of a Secret through hidden directories.
        sandbox.shell(f"""
            sarsen certs ca /mnt/ca; sarsen certs node --ca /mnt/ca /mnt/issued s3.example.com
            mv /mnt/issued/public.crt /mnt/tls.crt; mv /mnt/issued/private.key /mnt/tls.key
            mkdir {path}/..1; ln -s ..1 {path}/..data
        """)
        for item in secrets[mount["name"]]["items"]:
            sandbox.shell(
                f"cd {path}; install -m 644 /mnt/{item['key']} ..1/{item['path']}; ln -s ..data/{item['path']}"
            )
        sandbox.shell(f"mount -o remount,bind,ro {path}")
    sandbox.shell("mount -o remount,bind,ro /")

    last_stage = (ROOT / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    image = re.search(r"^ENV (.*)", last_stage.replace("\\\n", ""), re.MULTILINE)[1]
    environment = {**ENVIRONMENT, "HOME": "/", **dict(pair.split("=") for pair in image.split())}
    for variable in container["env"]:
        if "value" in variable:
            environment[variable["name"]] = variable["value"]
        else:
            key = variable["valueFrom"]["secretKeyRef"]["key"]
            environment[variable["name"]] = base64.b64decode(manifests["Secret"]["data"][key]).decode()
    unprivileged = f"setpriv --reuid {user} --regid {group} --clear-groups --no-new-privs --bounding-set -all".split()
    command = sandbox.command(*unprivileged, "/mnt/docker-entrypoint.sh", *container["args"])
    log = sandbox.mnt / "server.log"
    stack.enter_context(ServerLog("pod", lambda: read_file(log)))
    with open(log, "ab") as output:
        process = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
    stack.callback(process.wait)
    stack.callback(process.kill)


def create_pods(stack, manifests):
    """Returns a sandbox for each replica, on one network and with the headless Service's names."""
    metadata, spec = manifests["StatefulSet"]["metadata"], manifests["StatefulSet"]["spec"]
    domain = f"{spec['serviceName']}.{metadata['namespace']}.svc.cluster.local"
    hosts = "".join(f"192.0.2.{n + 1} {metadata['name']}-{n}.{domain}\n" for n in range(spec["replicas"]))
    switch = stack.enter_context(Sandbox())
    switch.shell("ip link add pods up type bridge")
    pods = [stack.enter_context(Sandbox()) for _ in range(spec["replicas"])]
    for number, pod in enumerate(pods, 1):
        link = f"ip link add pod{number} up master pods type veth peer name eth0 netns {pod.pid}"
        subprocess.run(["nsenter", "--target", switch.pid, "--net", *link.split()], env=ENVIRONMENT, check=True)
        pod.shell(f"ip address add 192.0.2.{number}/24 dev eth0; ip link set eth0 up")
        pod.write("/etc/hosts", hosts)
        shutil.copy(BINARY, pod.mnt / "sarsen")
        shutil.copy(ROOT / "docker/docker-entrypoint.sh", pod.mnt)
    return pods


def probe_succeeds(manifests, pod, name):
    probe = pod_spec(manifests)["containers"][0][name]["httpGet"]
    return pod.succeeds(f"curl -fk -m 5 {probe['scheme'].lower()}://127.0.0.1:{probe['port']}{probe['path']}")


@pytest.mark.root
@pytest.mark.parametrize(
    "values",
    [{"mode": "standalone"}, {"replicas": 3, "drivesPerNode": 2, **TLS}],
    ids=["standalone", "distributed_with_tls"],
)
def test_rendered_pods_start_and_store_an_object(values):
    manifests = render(values)
    with contextlib.ExitStack() as stack:
        first, *others = pods = create_pods(stack, manifests)
        start_pod(stack, manifests, first)
        wait_until("the startup probe succeeds", lambda: probe_succeeds(manifests, first, "startupProbe"), 60)
        if others:
            assert probe_succeeds(manifests, first, "livenessProbe")
            assert not probe_succeeds(manifests, first, "readinessProbe")
        for pod in others:
            start_pod(stack, manifests, pod)
        wait_until(
            "all pods are ready", lambda: all(probe_succeeds(manifests, it, "readinessProbe") for it in pods), 120
        )

        scheme = "https" if "tls" in values else "http"
        client = f"MC_HOST_store={scheme}://{USER}:{PASSWORD}@127.0.0.1:9000 sarsen"
        first.shell(f"timeout 120 env {client} ready --insecure store; {client} mb --insecure store/photos")
        first.shell(f"echo content | {client} pipe --insecure store/photos/object")
        assert pods[-1].shell(f"{client} cat --insecure store/photos/object") == "content"
        assert len({pod.shell("sha256sum /state/cluster-secret") for pod in pods}) == 1
