//! Lists and changes the kernel's virtual servers over generic netlink.

use std::path::Path;

use netlink_bindings::utils::find_attr;
use service_api::address::Family;
use service_netlink::{
    attributes::{Attributes as _, address_of, fixed},
    message::{ACK, DUMP, family_number, message},
    socket::{Socket, SocketError, Subsystem},
};

use super::plan::{Change, RealServer, VirtualServer};
use crate::{
    addresses::padded,
    endpoint::{EndpointAddress, Protocol},
};

// From `linux/genetlink.h`.
const GENL_HDRLEN: usize = 4;
const GENL_ID_CTRL: u16 = 16;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
// From `linux/ip_vs.h`, without the prefix `IPVS_`.
const GENL_VERSION: u8 = 1;
const CMD_DEL_SERVICE: u8 = 3;
const CMD_GET_SERVICE: u8 = 4;
const CMD_SET_DEST: u8 = 6;
const CMD_DEL_DEST: u8 = 7;
const CMD_GET_DEST: u8 = 8;
const CMD_ATTR_SERVICE: u16 = 1;
const CMD_ATTR_DEST: u16 = 2;
const SVC_ATTR_AF: u16 = 1;
const SVC_ATTR_PROTOCOL: u16 = 2;
const SVC_ATTR_ADDR: u16 = 3;
const SVC_ATTR_PORT: u16 = 4;
const DEST_ATTR_ADDR: u16 = 1;
const DEST_ATTR_PORT: u16 = 2;
const DEST_ATTR_FWD_METHOD: u16 = 3;
const DEST_ATTR_WEIGHT: u16 = 4;
const DEST_ATTR_U_THRESH: u16 = 5;
const DEST_ATTR_L_THRESH: u16 = 6;
const DEST_ATTR_ACTIVE_CONNS: u16 = 7;
const DEST_ATTR_INACT_CONNS: u16 = 8;

/// Whether the kernel has IPVS. This checks `/proc`, because a netlink request would load the module.
pub(super) fn is_loaded() -> bool {
    Path::new("/proc/thread-self/net/ip_vs").exists()
}

pub(super) struct Ipvs {
    socket: Socket,
    /// The generic netlink family that requests are sent to.
    id: u16,
}

impl Ipvs {
    pub(super) fn open() -> Result<Self, SocketError> {
        let mut control = Self { socket: Socket::open(Subsystem::Generic)?, id: GENL_ID_CTRL };
        let mut name = Vec::new();
        name.text(CTRL_ATTR_FAMILY_NAME, "IPVS");
        let ids =
            control.request(CTRL_CMD_GETFAMILY, ACK, &name, |attrs| fixed(attrs, CTRL_ATTR_FAMILY_ID))?;
        let id = ids.first().ok_or(rustix::io::Errno::NOENT)?;
        Ok(Self { socket: control.socket, id: u16::from_ne_bytes(*id) })
    }

    /// Lists the virtual servers. Servers that match on a firewall mark are omitted, because kube-proxy never creates such servers.
    pub(super) fn virtual_servers(&mut self) -> Result<Vec<VirtualServer>, SocketError> {
        self.request(CMD_GET_SERVICE, DUMP, &[], |attrs| {
            let attrs = find_attr(attrs, CMD_ATTR_SERVICE)?;
            let number = |kind| u8::try_from(u16::from_ne_bytes(fixed(attrs, kind)?)).ok();
            let family =
                if number(SVC_ATTR_AF)? == family_number(Family::V4) { Family::V4 } else { Family::V6 };
            Some(VirtualServer {
                protocol: Protocol::by_number(number(SVC_ATTR_PROTOCOL)?)?,
                address: decode_address(family, fixed(attrs, SVC_ATTR_ADDR)?, fixed(attrs, SVC_ATTR_PORT)?)?,
            })
        })
    }

    pub(super) fn real_servers(&mut self, server: VirtualServer) -> Result<Vec<RealServer>, SocketError> {
        let family = server.address.family();
        self.request(CMD_GET_DEST, DUMP, &server_attributes(server), |attrs| {
            let attrs = find_attr(attrs, CMD_ATTR_DEST)?;
            let number = |kind| fixed(attrs, kind).map(u32::from_ne_bytes);
            Some(RealServer {
                address: decode_address(
                    family,
                    fixed(attrs, DEST_ATTR_ADDR)?,
                    fixed(attrs, DEST_ATTR_PORT)?,
                )?,
                weight: number(DEST_ATTR_WEIGHT)?,
                connections: number(DEST_ATTR_ACTIVE_CONNS)? + number(DEST_ATTR_INACT_CONNS)?,
            })
        })
    }

    pub(super) fn apply(&mut self, server: VirtualServer, change: Change) -> Result<(), SocketError> {
        let (command, real) = match change {
            Change::DeleteVirtualServer => (CMD_DEL_SERVICE, None),
            Change::DeleteRealServer(real) => (CMD_DEL_DEST, Some(real)),
            Change::SetWeightToZero(real) => (CMD_SET_DEST, Some(real)),
        };
        let mut attrs = server_attributes(server);
        if let Some(real) = real {
            attrs.nested(CMD_ATTR_DEST, |attrs| {
                // An update must include every setting. The new weight is zero, and kube-proxy always leaves the other settings at zero.
                for setting in
                    [DEST_ATTR_WEIGHT, DEST_ATTR_FWD_METHOD, DEST_ATTR_U_THRESH, DEST_ATTR_L_THRESH]
                {
                    attrs.number(setting, 0);
                }
                attrs.bytes(DEST_ATTR_ADDR, &padded(real.ip)).bytes(DEST_ATTR_PORT, &real.port.to_be_bytes())
            });
        }
        self.request(command, ACK, &attrs, |_| Some(())).map(drop)
    }

    fn request<T>(
        &mut self,
        command: u8,
        flags: u16,
        attrs: &[u8],
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Vec<T>, SocketError> {
        let request = message(self.id, flags, &[command, GENL_VERSION, 0, 0], |body| body.extend(attrs));
        self.socket.collect(&request, |body| decode(body.get(GENL_HDRLEN..)?))
    }
}

fn server_attributes(VirtualServer { protocol, address }: VirtualServer) -> Vec<u8> {
    let mut attrs = Vec::new();
    attrs.nested(CMD_ATTR_SERVICE, |attrs| {
        attrs.bytes(SVC_ATTR_AF, &u16::from(family_number(address.family())).to_ne_bytes());
        attrs.bytes(SVC_ATTR_PROTOCOL, &u16::from(protocol.number()).to_ne_bytes());
        attrs.bytes(SVC_ATTR_ADDR, &padded(address.ip));
        attrs.bytes(SVC_ATTR_PORT, &address.port.to_be_bytes())
    });
    attrs
}

fn decode_address(family: Family, ip: [u8; 16], port: [u8; 2]) -> Option<EndpointAddress> {
    let length = if family == Family::V4 { 4 } else { 16 };
    Some(EndpointAddress { ip: address_of(&ip[..length])?, port: u16::from_be_bytes(port) })
}
