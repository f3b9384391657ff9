//! Copies ACLs. One that the source loses is removed here if this thread has seen it there; all others stay.

use std::collections::BTreeSet;

use client::admin::acls::{ANY, Rule};
use client::admin::{Admin, Result, acls};
use wire::alter_acls::AclFilter;

use super::Session;

/// Most ACLs of one request.
const ACLS_MAX: usize = 500;

/// The source's ACLs at the last look.
pub(super) type Copied = BTreeSet<Rule>;

fn describe(admin: &mut Admin) -> Result<BTreeSet<Rule>> {
    let filter = AclFilter {
        resource_type_filter: ANY,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };
    acls::describe(admin, &[filter])
}

impl Session<'_> {
    pub(super) fn copy_acls(&mut self, copied: &mut Copied) -> Result<()> {
        let source = describe(&mut self.source).map_err(|error| error.of("the source"))?;
        let local = describe(&mut self.local)?;
        let revoked = Vec::from_iter(copied.difference(&source).filter(|it| local.contains(it)));
        revoked
            .chunks(ACLS_MAX)
            .try_for_each(|some| acls::delete(&mut self.local, some.iter().copied()))?;
        *copied = source;
        let missing = Vec::from_iter(copied.difference(&local));
        // A rule that this cluster refuses does not keep the others out.
        let created = missing
            .chunks(ACLS_MAX)
            .map(|some| acls::create(&mut self.local, some.iter().copied()));
        Vec::from_iter(created).into_iter().collect()
    }
}
