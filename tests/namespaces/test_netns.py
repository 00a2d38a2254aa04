"""Creating and entering network namespaces, inside an empty container."""

import re

import pytest

from tests.paths import ROOT


def test_namespace_is_visible_to_ip_with_loopback_up(contained):
    assert "UNKNOWN" in contained("""
        netns.create("a")
        print(subprocess.check_output(["ip", "-n", "a", "-br", "link"], text=True))
    """)


def test_inside_restores_namespace_on_error(contained):
    contained("""
        original = os.readlink("/proc/thread-self/ns/net")
        netns.create("a")
        try:
            with netns.inside("a"):
                assert os.readlink("/proc/thread-self/ns/net") != original
                raise KeyError
        except KeyError:
            pass
        assert os.readlink("/proc/thread-self/ns/net") == original
    """)


def test_socket_stays_in_its_namespace(contained):
    contained("""
        for name in "ab":
            netns.create(name)
        listeners = [netns.open_socket(name, socket.AF_INET, socket.SOCK_STREAM) for name in "ab"]
        for listener in listeners:
            listener.bind(("127.0.0.1", 80))
    """)


def test_name_is_exclusive_until_deleted(contained):
    contained("""
        netns.create("a")
        try:
            netns.create("a")
        except FileExistsError as error:
            assert error.filename == "/run/netns/a"
        else:
            raise AssertionError("created twice")
        netns.delete("a")
        assert os.listdir(netns.NETNS_DIR) == []
        netns.create("a")
    """)


def test_error_names_namespace_and_reason(contained):
    output = contained("""
        netns.create("a")
        try:
            with kernel.netlink("a") as net:
                net.ip.link("add", ifname="x", kind="no-such-kind")
        except kernel.KernelError as error:
            print(error)
    """)

    assert output.startswith("in a: netlink request failed: ")
    assert "not supported" in output


def test_netlink_works_in_an_event_loop(contained):
    contained("""
        import asyncio

        async def configure():
            with kernel.netlink("a") as net:
                net.ip.link("add", ifname="x", kind="bridge")
                assert "x" in [link.get("ifname") for link in net.ip.link("dump")]
            assert " x: " in ip("a", "link")
            kernel.delete_link("a", "x")
            assert " x: " not in ip("a", "link")

        netns.create("a")
        asyncio.run(configure())
    """)


def test_only_the_kernel_module_imports_pyroute2():
    sources = (ROOT / "lab").rglob("*.py")
    importers = [path for path in sources if re.search(r"(from|import) pyroute2", path.read_text())]
    assert importers == [ROOT / "lab/runtime/kernel.py"]


@pytest.mark.parametrize("name", ["", "..", "a/b"])
def test_rejects_invalid_name(name):
    from meshproof.lab.runtime import netns

    with pytest.raises(ValueError, match="invalid network namespace name"):
        netns.path(name)
