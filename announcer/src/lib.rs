//! Answers ARP and NDP for the addresses of LoadBalancer Services.
