"""A partition expires in the kernel, without any surviving process."""


def test_rules_expire_without_deletion(contained):
    output = contained("""
        from datetime import timedelta
        from meshproof.model.fleet import OutageMode
        from meshproof.lab.topology import aws_calico
        from meshproof.provision.outages import OutageRequest
        from meshproof.provision.outages.partition import ruleset

        request = OutageRequest(OutageMode.ISOLATION, ("us-east-1",), timedelta(seconds=3))
        subprocess.run("ip link set lo up && ip address add 10.1.1.10 dev lo", shell=True, check=True)
        listener = socket.create_server(("10.1.1.10", 80))
        client = socket.create_connection(listener.getsockname())
        subprocess.run(["nft", "-f", "-"], input=ruleset(aws_calico("x").plan, request, "t"), text=True, check=True)
        client.send(b"retransmitted")
        print(listener.accept()[0].recv(99), flush=True)
        subprocess.run(["nft", "list", "chain", "ip", "t", "postrouting"], check=True)
    """)
    assert "retransmitted" in output
    assert "counter packets" in output
    assert "counter packets 0 " not in output
