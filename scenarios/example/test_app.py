import urllib.request

import pytest
from pytest_harness import Lab

pytestmark = pytest.mark.scenario("./app-ready.yaml")  # its steps are the set-up

FETCH = "curl -fsS -m 5 http://$HARNESS_NODE:30080"


def test_the_app_answers_on_every_node(lab: Lab) -> None:
    for node in lab.variables["HARNESS_NODES"].split():
        assert "hello" in lab.run(FETCH, on=node, within="30s").output


def test_the_app_answers_with_a_cable_unplugged(lab: Lab) -> None:
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({"http": lab.proxy}))
    with lab.probe(FETCH, on="agent-1", outage_max="10s"), lab.unplug("eth1", on="server-1"):
        lab.run(FETCH, on="all", within="30s")
        assert b"hello" in browser.open("http://agent-1:30080", timeout=30).read()
