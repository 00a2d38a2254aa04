"""The agent's DNS queries, against loopback servers built on dnspython."""

import asyncio
import socket
import struct
import threading
from contextlib import contextmanager

import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest

SERVICE = "cockroachdb.westus.svc.cluster.local"


class _Datagrams(asyncio.DatagramProtocol):
    def __init__(self, handler):
        self.handler = handler

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, peer):
        if reply := self.handler(dns.message.from_wire(data)):
            self.transport.sendto(reply.to_wire(), peer)


@contextmanager
def serving(handler):
    """Serve DNS over UDP and TCP on one loopback port."""
    ready, stop, loop = threading.Event(), asyncio.Event(), asyncio.new_event_loop()
    ports = []

    async def on_connection(reader, writer):
        (length,) = struct.unpack("!H", await reader.readexactly(2))
        if reply := handler(dns.message.from_wire(await reader.readexactly(length))):
            wire = reply.to_wire()
            writer.write(struct.pack("!H", len(wire)) + wire)
            await writer.drain()
        writer.close()

    async def serve():
        async with await asyncio.start_server(on_connection, "127.0.0.1", 0) as tcp:
            address = tcp.sockets[0].getsockname()
            transport, _ = await loop.create_datagram_endpoint(lambda: _Datagrams(handler), local_addr=address)
            ports.append(address[1])
            ready.set()
            await stop.wait()
            transport.close()

    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),))
    thread.start()
    ready.wait()
    try:
        yield ports[0]
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join()
        loop.close()


def send_queries(pod, *queries, **options):
    run = pod.run({"op": "dns", "queries": list(queries), "timeout": 1.0, **options})
    return run.operations[0]["answers"]


def database_records(query):
    reply = dns.message.make_response(query)
    name = query.question[0].name
    if query.question[0].rdtype == dns.rdatatype.SRV:
        hosts = [f"cockroachdb-{number}.{SERVICE}." for number in range(3)]
        reply.answer.append(dns.rrset.from_text(name, 5, "IN", "SRV", *(f"0 33 26257 {host}" for host in hosts)))
        reply.additional += [dns.rrset.from_text(host, 5, "IN", "A", "10.11.0.7") for host in hosts]
    else:
        reply.answer.append(dns.rrset.from_text(name, 7, "IN", "CNAME", f"alias.{SERVICE}."))
        reply.answer.append(dns.rrset.from_text(f"alias.{SERVICE}.", 5, "IN", "A", "10.11.0.7", "10.11.0.8"))
    return reply


@pytest.mark.parametrize("protocol", ["udp", "tcp"])
def test_parses_records_and_ttls(pod, protocol):
    with serving(database_records) as port:
        (response,) = send_queries(pod, ["127.0.0.1", port, SERVICE, "A", protocol])
    assert (response["outcome"], response["code"], response["truncated"]) == ("open", "NOERROR", False)
    assert response["answers"][0] == [SERVICE, "CNAME", 7, f"alias.{SERVICE}"]
    assert {value for _, kind, _, value in response["answers"] if kind == "A"} == {"10.11.0.7", "10.11.0.8"}
    assert 0 < response["seconds"] < 1


@pytest.mark.parametrize("protocol", ["udp", "tcp"])
def test_parses_srv_and_additional_records(pod, protocol):
    with serving(database_records) as port:
        (response,) = send_queries(pod, ["127.0.0.1", port, f"_grpc._tcp.{SERVICE}", "SRV", protocol])
    assert {row[3] for row in response["answers"]} == {f"0 33 26257 cockroachdb-{n}.{SERVICE}" for n in range(3)}
    assert {row[3] for row in response["additional"]} == {"10.11.0.7"}


@pytest.mark.parametrize("code", ["NXDOMAIN", "SERVFAIL", "REFUSED"])
def test_reports_rcode(pod, code):
    def refuse(query):
        reply = dns.message.make_response(query)
        reply.set_rcode(dns.rcode.from_text(code))
        return reply

    with serving(refuse) as port:
        responses = send_queries(pod, *(["127.0.0.1", port, SERVICE, "A", protocol] for protocol in ("udp", "tcp")))
    assert [(response["outcome"], response["code"]) for response in responses] == [("open", code)] * 2


def test_reports_truncation(pod):
    def truncate(query):
        reply = dns.message.make_response(query)
        reply.flags |= dns.flags.TC
        return reply

    with serving(truncate) as port:
        (response,) = send_queries(pod, ["127.0.0.1", port, SERVICE, "A", "udp"])
    assert response["truncated"]


def test_responses_keep_query_order(pod):
    with serving(database_records) as port, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        responses = send_queries(
            pod,
            ["127.0.0.1", silent.getsockname()[1], SERVICE, "A", "udp"],
            ["127.0.0.1", port, SERVICE, "A", "tcp"],
            ["127.0.0.1", port, SERVICE, "A", "udp"],
            timeout=0.3,
            tries=2,
        )
    assert [response["outcome"] for response in responses] == ["dropped", "open", "open"]
    assert responses[0]["seconds"] == 0.3
    assert responses[0]["sends"] >= 2
    assert responses[0]["sends"] % 2 == 0  # a sample is repeated after a scheduling delay; see test_scheduling.py


def test_silent_tcp_server_is_dropped(pod):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        (response,) = send_queries(pod, ["127.0.0.1", silent.getsockname()[1], SERVICE, "A", "tcp"], timeout=0.2)
    assert (response["outcome"], response["seconds"]) == ("dropped", 0.2)


def test_flags_malformed_response(pod):
    class PointerLoop:
        def __init__(self, query):
            self.query = query

        def to_wire(self):
            header = struct.pack("!HHHHHH", self.query.id, 0x8180, 0, 1, 0, 0)
            return header + b"\xc0\x0c" + b"\0" * 10

    with serving(PointerLoop) as port:
        (response,) = send_queries(pod, ["127.0.0.1", port, SERVICE, "A", "udp"])
    assert response["malformed"]
    assert response["answers"] == []


def test_resolves_through_libc(pod):
    run = pod.run({"op": "resolve", "names": ["localhost", "no such name"], "timeout": 5.0})
    found, missing = run.operations[0]["names"]
    assert found["addresses"] == ["127.0.0.1"]
    assert missing["addresses"] == []
    assert missing["error"]
    assert isinstance(run.operations[0]["configuration"], str)


def test_parses_ipv6_addresses(pod):
    def answer(query):
        reply = dns.message.make_response(query)
        reply.answer.append(dns.rrset.from_text(f"{SERVICE}.", 5, "IN", query.question[0].rdtype, "2001:db8::1"))
        return reply

    with serving(answer) as port:
        (response,) = send_queries(pod, ["127.0.0.1", port, SERVICE, "AAAA", "udp"])
    assert response["answers"] == [[SERVICE, "AAAA", 5, "2001:db8::1"]]
