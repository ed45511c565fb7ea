"""The master key and root change under load while nodes die: no object is lost to it, and no client notices."""

import contextlib
import time

from admin_checks import SECRET, new_user
from authority import certify
from harness import KIB, body, check, equal, soon
from key_servers import Bao
from load import Load
from plan import needs
from rewrap_checks import ask, counts, job
from root_checks import ROOT, rotate


@contextlib.contextmanager
def key_server(lab):
    """An OpenBao for all nodes, which keep its keys for a second."""
    authority = certify(lab.front.home / "bao")
    with Bao(authority.parent) as bao:
        bao("POST", "transit/keys/main")
        named = {"VAULT_ENDPOINT": bao.url, "VAULT_KEY_NAME": "main", "VAULT_CAPATH": str(authority), "VAULT_TOKEN": bao.token(), "CACHE_EXPIRY": "1s"}
        for node in lab.nodes:
            node.variables |= {f"SARSEN_KMS_{name}": value for name, value in named.items()}
        yield bao


def retire(bao):
    """Afterwards only the newest version of the key opens anything."""
    bao("POST", "transit/keys/main/config", min_decryption_version=bao("GET", "transit/keys/main")["data"]["latest_version"])
    time.sleep(1.1)


@check
@needs(3)
def a_rewrap_waits_for_a_node_that_has_not_heard_of_it(plan):
    with plan.lab() as lab:
        node = lab.start().leader()
        deaf = lab.others(node)[0]
        lab.spare(deaf)
        deaf.pause()
        started = ask(node, "POST", "admin/v3/kms/rewrap")["id"]
        soon("the leader says why", lambda: any("may not know of it" in one.log.read_text() for one in lab.nodes), 60)
        equal(job(node, started)["complete"], False, "complete without that node")
        deaf.resume()
        soon("it is complete", lambda: job(node, started)["complete"], 60)


@check
@needs(3)
def master_key_and_root_rotate_while_nodes_are_killed(plan):
    dice, root = plan.dice("keys"), ROOT
    with plan.lab() as lab, key_server(lab) as bao:
        lab.start()
        who = {"user": new_user(lab.nodes[0], "consoleAdmin")[0], "secret": SECRET}
        s3, kept = lab.front.lasting_client(retries={"max_attempts": 10, "mode": "standard"}, **who), lab.front.bucket()
        objects = {f"{number}": body(number, dice.choice([0, KIB, KIB, 200 * KIB])) for number in range(60)}
        for name, data in objects.items():
            s3.put_object(Bucket=kept, Key=name, Body=data)
        load = Load({"the name of all": s3}, lab.front.bucket(), f"{plan.seed}/keys")
        with load:
            for number in range(10 * plan.rounds):
                # The leader is who re-wraps.
                victim = lab.leader() if number % 2 else dice.choice(lab.nodes)
                node, new = dice.choice(lab.others(victim)), (ROOT[0], f"secret-number-{number}")
                lab.spare(victim)
                equal(rotate(node, root, new), (204, ""), "another root")
                ask(node, "POST", "kms/v1/key/rotate", **who)
                root, started = new, ask(node, "POST", "admin/v3/kms/rewrap", **who)["id"]
                time.sleep(dice.uniform(0, 1.2))
                victim.kill()
                victim.start()
                soon("the re-wrap is over", lambda: any(map(job(node, started, **who).get, ("complete", "failed"))), 120)
                equal(counts(job(node, started, **who))[1], 0, job(node, started, **who))
                retire(bao)
                for name, data in objects.items():
                    equal(s3.get_object(Bucket=kept, Key=name)["Body"].read(), data, name)
        print(f"       {load.finish()}", flush=True)
        equal({name: count for name, count in load.counts.items() if name.startswith("failed")}, {}, "requests that failed")
