"""Test the client for BIRD's control socket."""

import asyncio

import pytest

from meshproof.lab.calico import bird

GREETING = b"0001 BIRD 2.0.12 ready.\n"


def query_fake_bird(folder, response, command="show protocols"):
    """Send a command to a fake BIRD that returns `response`."""

    async def exchange():
        async def serve(reader, writer):
            writer.write(GREETING)
            await reader.readline()
            writer.write(response)
            writer.close()

        socket = folder / "bird.ctl"
        async with await asyncio.start_unix_server(serve, socket):
            if command == "configure":
                return await bird.reconfigure(socket)
            return await asyncio.to_thread(bird.query, socket, command)

    return asyncio.run(exchange())


def test_parses_multiline_reply(tmp_path):
    response = b"2002-Name Proto\n1002-static1 Static\n kernel1 Kernel\n0000 \n"
    reply = query_fake_bird(tmp_path, response)
    assert reply == bird.BirdReply(0, ("Name Proto", "static1 Static", "kernel1 Kernel"))


def test_reports_configuration_error(tmp_path):
    with pytest.raises(bird.BirdConfigError, match=r"bird\.cfg:3 syntax error"):
        query_fake_bird(tmp_path, b"0002-Reading configuration\n8002 bird.cfg:3 syntax error\n", "configure")


def test_accepts_valid_configuration(tmp_path):
    query_fake_bird(tmp_path, b"0002-Reading configuration\n0003 Reconfigured\n", "configure")


def test_rejects_truncated_reply(tmp_path):
    with pytest.raises(bird.BirdError, match=r"bird\.ctl"):
        query_fake_bird(tmp_path, b"2002-Name Proto\n")


def test_connection_error_names_socket(tmp_path):
    with pytest.raises(bird.BirdError, match=r"nowhere\.ctl"):
        bird.query(tmp_path / "nowhere.ctl", "show status")
