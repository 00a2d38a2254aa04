"""Connections to a database address that cannot be reached."""


def test_unreachable_address_is_not_blamed_on_the_server(contained):
    output = contained("""
        import time
        from meshproof.probes.database.interface import SessionError
        from meshproof.probes.database.session import open_connection

        setup = '''link add near type veth peer name far
            link set lo up
            link set near up
            link set far up
            address add 192.0.2.1/24 dev near
            ntable change name arp_cache dev near retrans 50'''
        subprocess.run(["ip", "-batch", "-"], input=setup, text=True, check=True)
        try:
            open_connection({}, "db.example", ("192.0.2.9", 26257), time.monotonic() + 30)
        except SessionError as error:
            print(error)
    """)
    assert output == "db.example at 192.0.2.9:26257: No route to host\n"
