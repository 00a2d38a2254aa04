DB-FORM-001 test_all_nodes_are_live: {examined: 3, database: '* liveness nodes'}
DB-FORM-002 test_all_regions_reach_one_database: {examined: 3, database: '* cluster_id gateways'}
DB-FORM-003 test_localities_match_regions: {examined: 3, database: '* nodes regions'}
DB-FORM-004 test_all_pods_are_ready_and_healthy: {examined: 3, database: '* health', workloads: '* pods stateful_sets'}
DB-FORM-004 test_database_pods_can_start_again: {}
DB-FORM-004 test_no_database_container_crashes: {examined: 3, crashes: all}
DB-FORM-004 test_ready_pods_accept_connections: {examined: 3, database_ports: none, workloads: none}
DB-FORM-007 test_join_lists_cover_all_regions: {}
DB-FORM-008 test_nodes_advertise_fqdn: {examined: 3, database: '* nodes'}
DB-FORM-009 test_all_nodes_run_one_version: {examined: 3, database: '* nodes', workloads: '* pods stateful_sets'}
DB-FORM-010 test_every_node_is_connected_to_every_other: {examined: 2, database: '* links nodes'}
DB-FORM-011 test_every_region_reads_and_writes: {examined: 6, database: '* cross_region_reads gateways'}
DB-FORM-013 test_no_range_is_under_replicated: {}
DB-FORM-014 test_replicas_are_spread_over_the_regions: {examined: 1, database: '* placement synchronous'}
DB-FORM-015 test_pods_run_on_separate_nodes: {examined: 3, workloads: '* pods'}
DB-FORM-017 test_nodes_have_capacity: {examined: 6, workloads: '* capacities pods'}
DB-FORM-018 test_sql_endpoints_are_reachable: {examined: 3, database: '* gateways'}
DB-FORM-020 test_disruption_budget_limits_evictions: {examined: 3, workloads: '* budgets pods'}
DB-FORM-022 test_clock_offsets_are_below_limit: {examined: 3, database: '* maximum_offset nodes'}
DB-FORM-024 test_only_members_have_database_labels: {examined: 3, workloads: '* non_members pods'}
DB-SURV-012 test_survival_goals: {examined: 1, database: '* goals placement'}
MESH-CP-001 test_cni_pods_can_start_again: {}
MESH-CP-001 test_components_are_healthy: {examined: 15, components: all, inventory: none}
MESH-CP-001 test_no_cni_container_crashes: {examined: 12, crashes: all}
MESH-CP-002 test_all_clusters_are_connected: {examined: 6, federation: '* reconnects remotes'}
MESH-CP-003 test_datastores_hold_local_state: {examined: 3, federation: '* contents'}
MESH-CP-004 test_remote_access_is_read_only: {examined: 6, federation: '* trials'}
MESH-CP-005 test_datastores_reject_unauthorized_clients: {examined: 9, federation: '* trials'}
MESH-CP-006 test_certificates_verify: {examined: 6, federation: '* certificates'}
MESH-CP-006 test_served_certificates_are_current: {}
MESH-CP-008 test_remote_clusters_are_configured: {examined: 6, federation: '* settings'}
MESH-CP-012 test_mesh_endpoints_are_open: {examined: 24, federation: none, inventory: all}
MESH-CP-014 test_datapaths_match: {examined: 6, components: none, inventory: all}
MESH-CP-015 test_agents_reach_all_nodes: {examined: 30, federation: none, inventory: all}
MESH-CP-015 test_all_sessions_are_established: {examined: 30, configuration: all, inventory: all, routing: none}
MESH-CP-017 test_no_other_cni_plugin: {examined: 6, components: none, inventory: all}
MESH-CP-018 test_connections_reach_all_clusters: {examined: 3, federation: '* balance remotes'}
MESH-CP-018 test_global_services_span_clusters: {}
MESH-CP-019 test_etcd_tolerates_member_loss: {}
NET-ADDR-001 test_vpc_cidrs_do_not_overlap: {examined: 3, networks: '* networks'}
NET-ADDR-002 test_subnets_are_in_vpc_cidr: {examined: 3, networks: '* networks'}
NET-ADDR-005 test_all_cidrs_are_disjoint: {examined: 9, addressing: all, configuration: all}
NET-ADDR-006 test_pod_ips_are_in_pod_cidr: {examined: 36, addressing: all, inventory: all}
NET-ADDR-007 test_cluster_ips_are_in_service_cidr: {examined: 18, inventory: all}
NET-ADDR-008 test_node_ips_are_in_node_subnet: {examined: 6, inventory: all}
NET-ADDR-010 test_blocks_have_one_owner: {examined: 6, addressing: all}
NET-ADDR-012 test_node_names_are_unique: {examined: 6, inventory: all}
NET-ADDR-013 test_planned_nodes_are_ready: {examined: 6, inventory: all}
NET-DNS-001 test_remote_zones_are_forwarded: {examined: 3, dns: '* configurations namespaces'}
NET-DNS-002 test_no_cluster_forwards_its_own_zone: {examined: 3, dns: '* configurations frontends'}
NET-DNS-004 test_dns_pods_can_start_again: {}
NET-DNS-004 test_servers_accept_corefile: {examined: 6, dns: '* configurations servers'}
NET-DNS-005 test_upstreams_respond: {examined: 12, dns: '* configurations frontends responses samples'}
NET-DNS-006 test_database_names_resolve: {examined: 72, dns: '* members responses services'}
NET-DNS-007 test_short_names_resolve_inside_database_pods: {examined: 9, dns: '* members services'}
NET-DNS-009 test_not_ready_pods_are_published: {examined: 3, dns: '* services'}
NET-DNS-010 test_nonexistent_names_return_nxdomain: {examined: 6, dns: '* responses samples'}
NET-DNS-011 test_caches_expire_within_budget: {examined: 6, dns: '* configurations'}
NET-DNS-012 test_local_and_external_names_resolve: {examined: 3, dns: '* nameservers propagation responses samples'}
NET-DNS-013 test_remote_zones_resolve_over_tcp: {examined: 42, dns: '* responses'}
NET-DNS-014 test_servers_and_upstreams_are_redundant: {examined: 6, dns: '* configurations frontends servers'}
NET-DNS-016 test_forwarding_config_is_persistent: {examined: 6, dns: '* configurations'}
NET-DNS-017 test_dns_is_not_exposed_to_internet: {examined: 12, dns: '* frontends outside', underlay: none}
NET-FLOW-001 test_open_flows_connect: {examined: 9, flows: '* attempts', policies: none}
NET-FLOW-002 test_closed_flows_are_blocked: {examined: 4, flows: '* attempts', policies: none}
NET-MTU-001 test_pod_mtu_allows_for_overhead: {examined: 24, mtu: '* paths'}
NET-MTU-002 test_path_mtu_equals_pod_mtu: {examined: 24, mtu: '* database_pods paths'}
NET-MTU-002 test_security_groups_allow_pmtu_discovery: {examined: 3, inventory: none, networks: '* instances security_groups'}
NET-MTU-003 test_bulk_transfers_do_not_stall: {examined: 6, mtu: '* transfers'}
NET-MTU-004 test_packets_between_clusters_are_encapsulated: {examined: 48, addressing: '* pools', encapsulation: '* captures tunnels', inventory: all}
NET-MTU-004 test_tunnel_hides_the_routers: {}
NET-MTU-006 test_encapsulation_is_consistent: {examined: 9, addressing: all, components: all, inventory: none}
NET-MTU-008 test_pod_mtu_is_consistent: {examined: 6, inventory: none, mtu: '* paths'}
NET-MTU-009 test_external_tunnel_packets_reach_no_pod: {examined: 6, encapsulation: '* crafted external_hosts', networks: none, underlay: none}
NET-MTU-010 test_large_rows_cross_between_regions: {examined: 3, database: '* large_rows'}
NET-MTU-012 test_no_cleartext_between_clusters: {}
NET-POD-002 test_pods_reach_each_other_across_clusters: {examined: 72, inventory: all, reachability: all}
NET-POD-004 test_no_snat_across_clusters: {examined: 48, inventory: none, reachability: all}
NET-POD-004 test_policy_admits_translated_sources: {examined: 48, policies: none, reachability: all}
NET-POD-006 test_pods_reach_each_other_inside_clusters: {examined: 18, reachability: all}
NET-POD-008 test_cluster_ips_respond: {examined: 18, paths: '* propagation services'}
NET-POD-009 test_pods_reach_the_internet: {examined: 6, addressing: none, inventory: all, paths: '* egress services'}
NET-POD-012 test_latency_overhead_within_budget: {examined: 6, performance: '* pairs'}
NET-POD-013 test_throughput_ratio_within_budget: {examined: 6, performance: '* pairs throughput ratio'}
NET-POD-015 test_loss_within_budget: {examined: 30, idle: heartbeat, loss: all}
NET-POD-017 test_latency_within_budget_and_like_peers: {examined: 30, performance: '* latency'}
NET-POD-018 test_jitter_within_budget: {examined: 30, performance: '* latency'}
NET-POD-019 test_throughput_of_every_node: {examined: 30, performance: '* throughput'}
NET-POD-020 test_idle_connections_survive: {examined: 60, idle: '* idle connections'}
NET-POD-021 test_conntrack_outlasts_keepalive: {examined: 6, conntrack: all}
NET-POD-022 test_database_ports_carry_full_size_segments: {examined: 36, database_ports: all}
NET-POD-023 test_kernel_selects_route_to_database: {examined: 42, database_routes: all}
NET-POL-001 test_pods_without_a_role_connect: {examined: 36, enforcement: '* participants trials', policies: none}
NET-POL-002 test_database_pods_have_region_label: {examined: 3, policies: '* endpoints'}
NET-POL-003 test_selectors_are_satisfiable: {examined: 3, policies: '* objects'}
NET-POL-004 test_every_selector_matches_something: {examined: 3, policies: '* endpoints namespaces objects'}
NET-POL-005 test_database_pods_reach_peers_and_dependencies: {examined: 15, enforcement: '* changes closed-node-ports ingress-scans ipv6 node-ports node-probes-disabled participants sctp spoofing spoofing-disabled sweeps trials witnesses', policies: none}
NET-POL-007 test_undeclared_ports_are_denied: {examined: 162, enforcement: '* participants sweeps trials', policies: '* accounts endpoints namespaces objects services settings'}
NET-POL-009 test_database_pods_reach_dns: {examined: 6, dns: none, enforcement: '* participants trials', policies: none}
NET-POL-011 test_undeclared_ingress_is_denied: {examined: 558, enforcement: '* changes ingress-scans ipv6 node-ports participants sctp spoofing spoofing-disabled sweeps trials witnesses', policies: '* accounts endpoints namespaces objects services settings'}
NET-POL-012 test_declared_clients_reach_sql: {examined: 36, enforcement: '* participants trials', policies: none}
NET-POL-013 test_undeclared_egress_is_denied: {examined: 558, enforcement: '* participants trials', policies: '* accounts endpoints namespaces objects services settings'}
NET-POL-014 test_every_cluster_has_its_policy: {examined: 3, policies: '* namespaces objects'}
NET-POL-014 test_no_database_is_left_out: {}
NET-POL-015 test_policy_applies_to_changed_pods: {examined: 30, enforcement: '* changes participants trials', policies: '* endpoints namespaces objects'}
NET-POL-016 test_remote_endpoints_are_known: {examined: 12, policies: '* endpoints remotes'}
NET-POL-019 test_selectors_name_their_cluster_and_namespace: {examined: 33, policies: '* namespaces objects'}
NET-POL-022 test_policies_pass_dry_run: {examined: 24, policies: '* admissions objects'}
NET-ROUTE-001 test_cluster_identifiers_are_unique: {examined: 3, configuration: all, inventory: none}
NET-ROUTE-002 test_full_mesh_is_disabled: {examined: 3, configuration: all, routing: '* sessions'}
NET-ROUTE-003 test_clusters_have_reflectors: {examined: 6, configuration: all, inventory: all}
NET-ROUTE-004 test_clustermesh_apiserver_is_redundant: {examined: 3, components: all, inventory: none}
NET-ROUTE-004 test_clusters_have_several_addresses_of_a_node_port: {examined: 3, federation: settings, inventory: all}
NET-ROUTE-004 test_reflectors_are_redundant: {examined: 3, inventory: all}
NET-ROUTE-005 test_agents_are_healthy: {examined: 6, components: none, inventory: all}
NET-ROUTE-005 test_ibgp_sessions_are_established: {examined: 3, configuration: none, inventory: all, routing: none}
NET-ROUTE-006 test_agents_are_connected_to_remote_clusters: {examined: 12, federation: '* reconnects remotes', inventory: all}
NET-ROUTE-006 test_ebgp_sessions_are_established: {examined: 12, configuration: none, inventory: all, routing: none}
NET-ROUTE-006 test_nodes_receive_updates_of_remote_clusters: {}
NET-ROUTE-007 test_peer_ips_are_current: {examined: 12, configuration: all, inventory: all}
NET-ROUTE-007 test_remote_endpoints_are_current: {examined: 6, federation: '* connects settings', inventory: all}
NET-ROUTE-008 test_nodes_have_routes_to_all_remote_blocks: {examined: 24, addressing: all, configuration: none, forwarding: none, inventory: all, routing: none}
NET-ROUTE-008 test_nodes_reach_or_have_learned_all_remote_blocks: {}
NET-ROUTE-008 test_vpc_routes_pod_cidrs_to_nodes: {}
NET-ROUTE-011 test_nodes_have_learned_remote_service_cidrs: {}
NET-ROUTE-011 test_nodes_have_routes_to_remote_services: {examined: 6, addressing: none, configuration: all, forwarding: none, inventory: all, routing: none}
NET-ROUTE-013 test_remote_cidrs_have_disabled_pools: {examined: 12, addressing: all}
NET-ROUTE-014 test_only_local_pools_masquerade: {examined: 3, addressing: all}
NET-ROUTE-014 test_traffic_between_clusters_is_not_masqueraded: {examined: 12, components: all, reachability: all}
NET-ROUTE-015 test_tunnel_peers_are_in_node_subnets: {examined: 24, federation: none, inventory: all}
NET-ROUTE-015 test_tunnels_are_accepted_from_remote_nodes_only: {examined: 9, configuration: all, forwarding: none, inventory: all}
NET-ROUTE-016 test_only_planned_prefixes_are_exchanged: {examined: 972, addressing: all, configuration: none, inventory: all, routing: none}
NET-ROUTE-018 test_best_paths_are_direct: {examined: 36, addressing: all, inventory: all, routing: none}
NET-ROUTE-019 test_published_nodes_are_current_and_reached: {}
NET-ROUTE-019 test_remote_nodes_are_synchronized: {examined: 24, addressing: all, federation: none, inventory: all}
NET-ROUTE-020 test_identities_are_synchronized: {examined: 18, federation: identities, inventory: all}
NET-UNDR-002 test_node_subnets_route_to_internet: {examined: 3, inventory: none, networks: '* gateways instances nat_gateways route_tables'}
NET-UNDR-003 test_vpcs_are_connected: {examined: 6, inventory: none, networks: '* peerings'}
NET-UNDR-004 test_routes_lead_to_remote_vpcs: {examined: 6, inventory: none, networks: '* peerings route_tables transit_attachments'}
NET-UNDR-006 test_nodes_ping_across_regions: {examined: 24, inventory: all, reachability: all}
NET-UNDR-006 test_security_groups_allow_ping: {examined: 3, inventory: none, networks: '* instances security_groups'}
NET-UNDR-007 test_paths_between_regions_are_private: {examined: 24, underlay: '* traces'}
NET-UNDR-010 test_host_policy_allows_tunnel: {}
NET-UNDR-010 test_security_groups_allow_tunnel: {examined: 3, inventory: none, networks: '* instances security_groups'}
NET-UNDR-010 test_underlay_carries_tunnel_packets: {examined: 30, encapsulation: '* crafted', inventory: none}
NET-UNDR-011 test_pods_reach_the_mesh_control_plane: {}
NET-UNDR-011 test_required_ports_are_unfiltered: {examined: 39, configuration: none, inventory: all, routing: none, underlay: none}
NET-UNDR-011 test_security_groups_allow_required_ports: {examined: 15, inventory: all, networks: '* instances security_groups', routing: none}
NET-UNDR-012 test_administrator_reaches_ssh_and_api: {examined: 9, underlay: none}
NET-UNDR-013 test_security_groups_are_as_planned: {examined: 18, inventory: none, networks: '* instances security_groups'}
NET-UNDR-014 test_internal_ports_are_closed_to_internet: {examined: 48, networks: none, underlay: all}
NET-UNDR-014 test_security_groups_deny_internet: {examined: 3, inventory: all, networks: '* instances security_groups'}
NET-UNDR-014 test_tunnels_are_closed_to_internet: {examined: 6, encapsulation: '* external_hosts tunnels', underlay: none}
NET-UNDR-015 test_administration_is_limited_to_known_addresses: {examined: 6, inventory: none, networks: '* instances security_groups'}
NET-UNDR-016 test_source_dest_check_permits_pod_traffic: {examined: 6, addressing: all, inventory: none, networks: '* instances'}
NET-UNDR-017 test_ip_forwarding_is_persistent: {examined: 6, inventory: all, underlay: none}
NET-UNDR-020 test_clock_offsets_are_within_budget: {examined: 6, inventory: all, underlay: none}
SEC-TLS-001 test_plaintext_is_rejected: {examined: 9, tls: '* logins presented'}
SEC-TLS-002 test_console_requires_https: {examined: 6, tls: '* console_cas logins presented'}
SEC-TLS-003 test_all_regions_trust_planned_ca: {examined: 9, tls: '* files secrets'}
SEC-TLS-004 test_node_certificates_have_planned_sans: {examined: 3, tls: '* presented secrets', workloads: none}
SEC-TLS-006 test_node_certificates_are_regional: {examined: 9, tls: '* presented secrets'}
SEC-TLS-007 test_common_names_and_key_usages: {examined: 6, tls: '* secrets', workloads: none}
SEC-TLS-008 test_privileged_keys_are_not_exposed: {examined: 18, tls: '* files other_secrets secrets'}
SEC-TLS-009 test_node_and_client_secrets_exist: {examined: 6, tls: '* secrets'}
SEC-TLS-010 test_key_file_modes: {examined: 6, tls: '* files'}
SEC-TLS-012 test_certificate_validity: {examined: 10, tls: '* files other_secrets presented secrets'}
SEC-TLS-013 test_login_requires_credentials: {examined: 18, tls: '* logins presented'}
SEC-TLS-014 test_published_passwords_are_rejected: {examined: 18, tls: '* demo_users logins presented'}
SEC-TLS-015 test_untrusted_nodes_are_rejected: {examined: 9, tls: '* logins presented'}
