//! Which names a topic may have (Kafka's `Topic.validate`), and which ones are special.

/// Longest topic name, in bytes (all are ASCII). A longer one is not worth keeping or comparing:
/// there is no such topic, and never will be.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Name of the topic that stores groups (Kafka's `Topic.GROUP_METADATA_TOPIC_NAME`).
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Name of the topic that stores transactions (Kafka's `Topic.TRANSACTION_STATE_TOPIC_NAME`).
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// Refuses an invalid topic name, in Kafka's words. The message quotes only the start of an
/// overlong name, because a response may repeat it for each partition.
pub fn check_topic_name(name: &str) -> Result<(), String> {
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let reason = if name.is_empty() {
        "the empty string is not allowed".to_string()
    } else if name == "." || name == ".." {
        format!("'{name}' is not allowed")
    } else if name.len() > TOPIC_NAME_BYTES_MAX {
        let begin = &name[..name.floor_char_boundary(TOPIC_NAME_BYTES_MAX)];
        format!(
            "the length of '{begin}...' is longer than the max allowed length \
             {TOPIC_NAME_BYTES_MAX}"
        )
    } else if !name.chars().all(legal) {
        format!(
            "'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' \
             and '-'"
        )
    } else {
        return Ok(());
    };
    Err(format!("Topic name is invalid: {reason}"))
}

/// Whether brokers store client state in this topic (Kafka's `Topic.isInternal`).
pub fn is_internal(topic: &str) -> bool {
    matches!(topic, OFFSETS_TOPIC | TRANSACTIONS_TOPIC | "__share_group_state")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_refused_as_kafka_refuses_them() {
        for good in ["a", "A-b_c.9", "...", "-", "_", &"x".repeat(249)] {
            assert_eq!(check_topic_name(good), Ok(()), "{good}");
        }
        for bad in ["", ".", "..", "a b", "a/b", "ä", "a\n", "a:b", &"x".repeat(250)] {
            assert!(
                check_topic_name(bad).unwrap_err().starts_with("Topic name is invalid"),
                "{bad}"
            );
        }
    }

    #[test]
    fn a_long_name_is_not_quoted_whole() {
        for long in ["x".repeat(32_000), "ä".repeat(16_000)] {
            let message = check_topic_name(&long).unwrap_err();
            assert!(message.len() < 2 * TOPIC_NAME_BYTES_MAX, "{message}");
        }
    }
}
