//! Protobuf conversions for cluster members.

use quorate_types::{Incarnation, Member, Members, NodeId, Placement, Priority, Standing};

use crate::{DecodeError, v1};

impl From<(NodeId, &Member)> for v1::Member {
    fn from((node, member): (NodeId, &Member)) -> Self {
        Self {
            node: node.0,
            incarnation: member.incarnation.0,
            server_uuid: member.server_uuid.map(Into::into),
            server_version: member.server_version.clone(),
            address: member.address.clone(),
            gate_address: member.gate_address.clone(),
            mysql_address: member.mysql_address.clone(),
            apply_level: member.apply_level,
            standing: v1::Standing::from(member.standing).into(),
            witness: member.witness,
            placement: placement_to_wire(member.placement),
        }
    }
}

#[must_use]
pub fn placement_to_wire(placement: Placement) -> Option<v1::Placement> {
    (placement != Placement::default()).then(|| v1::Placement {
        priority: Some(placement.priority.into()),
        is_drained: placement.is_drained,
        is_reporting: placement.is_reporting,
    })
}

/// A priority beyond this version's range counts as the highest.
#[must_use]
pub fn placement_from_wire(placement: Option<v1::Placement>) -> Placement {
    let placement = placement.unwrap_or_default();
    let priority = placement
        .priority
        .map(|it| it.try_into().unwrap_or(Priority::MAX));
    Placement {
        priority: priority.unwrap_or_default(),
        is_drained: placement.is_drained,
        is_reporting: placement.is_reporting,
    }
}

impl From<Standing> for v1::Standing {
    fn from(standing: Standing) -> Self {
        match standing {
            Standing::Voter => Self::Voter,
            Standing::Learner => Self::Learner,
            Standing::Removed => Self::Removed,
        }
    }
}

/// Converts a protobuf enum value into the membership state of a node.
///
/// # Errors
/// Fails for an unknown value, because this version cannot tell whether such a member votes.
fn standing_from_wire(number: i32) -> Result<Standing, DecodeError> {
    match v1::Standing::try_from(number) {
        Ok(v1::Standing::Voter) => Ok(Standing::Voter),
        Ok(v1::Standing::Learner) => Ok(Standing::Learner),
        Ok(v1::Standing::Removed) => Ok(Standing::Removed),
        Err(_) => Err(DecodeError::InvalidValue {
            field: "member.standing",
            value: u64::from(number.cast_unsigned()),
        }),
    }
}

impl TryFrom<v1::Member> for (NodeId, Member) {
    type Error = DecodeError;

    fn try_from(member: v1::Member) -> Result<Self, DecodeError> {
        let value = Member {
            incarnation: Incarnation(member.incarnation),
            server_uuid: member.server_uuid.map(Into::into),
            server_version: member.server_version,
            address: member.address,
            gate_address: member.gate_address,
            mysql_address: member.mysql_address,
            apply_level: member.apply_level,
            standing: standing_from_wire(member.standing)?,
            witness: member.witness,
            placement: placement_from_wire(member.placement),
        };
        Ok((NodeId(member.node), value))
    }
}

impl From<&Members> for v1::MemberList {
    fn from(members: &Members) -> Self {
        let members = members.iter().map(|(node, member)| (*node, member).into());
        Self {
            members: members.collect(),
        }
    }
}

impl TryFrom<v1::MemberList> for Members {
    type Error = DecodeError;

    fn try_from(list: v1::MemberList) -> Result<Self, DecodeError> {
        let mut members = Self::new();
        for member in list.members {
            let (node, member) = member.try_into()?;
            if members.insert(node, member).is_some() {
                return Err(DecodeError::DuplicateNode(node));
            }
        }
        Ok(members)
    }
}
