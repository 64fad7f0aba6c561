//! Which policy applies to which origin.

/// Declares an enum with a function that visits every variant, so that no list can omit one.
macro_rules! visited {
    ($(#[$doc:meta])* enum $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum $name { $($(#[$variant_doc])* $variant,)* }

        impl $name {
            /// Visits the variants in their order, up to the first error.
            #[allow(dead_code, reason = "only tests visit all origins")]
            #[inline(always)]
            pub(crate) fn try_each<E>(mut visit: impl FnMut(Self) -> Result<(), E>) -> Result<(), E> {
                $(visit(Self::$variant)?;)*
                Ok(())
            }
        }
    };
}

visited! {
    /// Where a new message comes from. One that waits is admitted when it arrives, and again when it is due.
    enum Origin {
        /// A PUBLISH, also one of the HTTP API.
        Client,
        /// A PUBLISH to `$delayed/`.
        DelayedClient,
        /// The Will of a CONNECT.
        DeclaredWill,
        /// A Will that is due.
        Will,
        /// A Will to `$delayed/` that is due, and so becomes a delayed message.
        DelayedWill,
        /// A delayed message that is due.
        Delayed,
        Rule,
        Function,
        Bridge,
        /// What shadows and jobs publish.
        Things,
        /// An answer about jobs, which only its requester gets.
        JobAnswer,
        /// The node's status, or an event of a client.
        System,
        /// The operator's removal of a retained message.
        Operator,
    }
}

visited! {
    /// What decides whether a message may be published, in the order of the checks.
    enum Policy {
        /// A listener's `payload_bytes_max`.
        Size,
        Ban,
        /// A realm's `queued_bytes_max`.
        Quota,
        /// `$SYS`, `$warnings/` and `$SETOPTS/`.
        ReservedTopic,
        /// The topics of shadows and jobs.
        ThingTopic,
        /// The connection's cached decision, which also covers its things and the node's grant.
        Permission,
        /// Later policies see the mounted topic.
        Mountpoint,
        /// A realm's `publish_rate_max` and `publish_bytes_rate_max`.
        Rate,
        /// The topics that other nodes accept from this one.
        Grant,
        Signature,
        Schema,
    }
}

impl Policy {
    /// Every arm names every origin, and says why it leaves one out.
    #[inline(always)]
    pub(super) fn applies_to(self, origin: Origin) -> bool {
        use Origin::*;
        match self {
            Self::Size | Self::Permission | Self::Mountpoint => match origin {
                Client | DelayedClient | DeclaredWill => true,
                // Applied when they arrived.
                Will | DelayedWill | Delayed => false,
                // They have no listener and no login.
                Rule | Function | Bridge | Things | JobAnswer | System | Operator => false,
            },
            Self::Ban => match origin {
                Will | DelayedWill | Delayed => true,
                // A ban ends the connection.
                Client | DelayedClient | DeclaredWill => false,
                // They are no clients.
                Rule | Function | Bridge | Things | JobAnswer | System | Operator => false,
            },
            Self::Quota => match origin {
                Client | DelayedClient | DelayedWill => true,
                // Nobody would send them again, so each queue applies the quota.
                DeclaredWill | Will | Delayed => false,
                // They are in no realm.
                Rule | Function | Bridge | Things | JobAnswer | System | Operator => false,
            },
            Self::Rate => match origin {
                Client | DelayedClient => true,
                // A client has one Will, and a delayed message was counted when it arrived.
                DeclaredWill | Will | DelayedWill | Delayed => false,
                // They are in no realm.
                Rule | Function | Bridge | Things | JobAnswer | System | Operator => false,
            },
            Self::ReservedTopic => match origin {
                Client | DelayedClient | Will | DelayedWill | Rule | Function | Bridge => true,
                // Applied at their other admission.
                DeclaredWill | Delayed => false,
                // The node chooses these topics.
                Things | JobAnswer | System | Operator => false,
            },
            Self::ThingTopic => match origin {
                Rule | Function | Bridge => true,
                // Part of their permission.
                Client | DelayedClient | DeclaredWill | Will | DelayedWill | Delayed => false,
                // The node chooses these topics.
                Things | JobAnswer | System | Operator => false,
            },
            Self::Grant => match origin {
                Rule | Function | Bridge | Operator => true,
                // Part of their permission.
                Client | DelayedClient | DeclaredWill => false,
                // They, or their requests, were acknowledged under a grant, which drains if it is narrowed.
                Will | DelayedWill | Delayed | Things | JobAnswer => false,
                // A node's own topics are always granted.
                System => false,
            },
            Self::Signature => match origin {
                Client | DelayedClient | Will | Delayed | Rule | Function | Bridge | Things => true,
                // Applied when they are due.
                DeclaredWill | DelayedWill => false,
                // They carry no V2X message.
                JobAnswer | System | Operator => false,
            },
            Self::Schema => match origin {
                Client | DelayedClient | Will | Delayed | Function | Bridge => true,
                // Applied when they are due.
                DeclaredWill | DelayedWill => false,
                // The operator's template, or the node, gives them their form.
                Rule | Things | JobAnswer | System | Operator => false,
            },
        }
    }
}
