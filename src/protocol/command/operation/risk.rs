//! What eventual mode tells a client whose command it refuses.

use super::Why;

impl Why {
    /// Returns the error text for clients. It has the command's risk, a safe way if there is one, and the remedies.
    /// `command_name` describes the command, and has its name in single quotes if that is known.
    pub fn refusal(self, command_name: &str) -> String {
        let name = command_name.split(['\'', ' ']).nth(1).unwrap_or_default();
        let (risk, safe_way) = self.of_command(name);
        let subject =
            safe_way.map_or("It".to_owned(), |way| format!("{way} loses nothing. This command"));
        format!(
            "NEEDSSTRONG {command_name} {}. {subject} needs strong mode: run `quorumor mode strong`, or accept that risk with `--conditional-writes local`",
            risk.unwrap_or(self.text())
        )
    }

    /// Returns the risk of one command if the reason's own text does not describe it, and a safe way to its result.
    fn of_command(self, name: &str) -> (Option<&'static str>, Option<&'static str>) {
        const REWRITES: Option<&str> = Some(
            "writes back the whole value, so one of two changes at different peers would be lost",
        );
        const MOVES: Option<&str> = Some(
            "takes what this peer has of the source, so another peer's write to it could be lost or left behind",
        );
        match (self, name) {
            (Self::Count, "ZINCRBY" | "ZADD") => (None, Some("INCRBY on one key per member")),
            (Self::Count, "HINCRBY") => (None, Some("INCRBY on one key per field")),
            (Self::Count, "HINCRBYFLOAT") => {
                (None, Some("INCRBY on one key per field, in a unit such as cents,"))
            }
            (Self::Count, "INCRBYFLOAT") => (None, Some("INCRBY in a unit such as cents")),
            (_, "LREM") => (
                Some(
                    "removes only the first or last matches, and another peer's elements could come before them",
                ),
                Some("LREM with a count of 0"),
            ),
            (_, "APPEND") => (REWRITES, Some("RPUSH to a list")),
            (_, "SETBIT" | "PFADD") => (REWRITES, Some("SADD to a set")),
            (_, "SETRANGE" | "BITFIELD" | "PFMERGE") => (REWRITES, None),
            (_, "RENAME" | "MOVE") => (MOVES, None),
            _ => (None, None),
        }
    }

    /// Describes the risk in eventual mode, as the rest of a sentence that begins with the command's name.
    pub fn text(self) -> &'static str {
        match self {
            Self::Condition => {
                "depends on the key's current value, and two peers could decide differently at \
                 the same time"
            }
            Self::Count => {
                "writes back the sum, so one of two increments at different peers would be lost"
            }
            Self::Take => {
                "gives an element to one client only, and two peers could pop it at the same time"
            }
            Self::Together => {
                "makes several commands atomic, and another peer's writes could fall between them"
            }
            Self::Position => {
                "addresses an element by index, and another peer's elements could come before it \
                 at the same time"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_its_command_s_risk_and_a_safe_way() {
        for (why, command, risk, safe_way) in [
            (Why::Count, "'ZINCRBY'", "increments at different peers would be lost", "per member"),
            (Why::Count, "'ZADD ... INCR'", "would be lost", "INCRBY on one key per member"),
            (Why::Count, "'HINCRBY' in a script", "would be lost", "INCRBY on one key per field"),
            (Why::Condition, "'APPEND'", "changes at different peers would be lost", "RPUSH"),
        ] {
            let text = why.refusal(command);
            assert!(text.contains(risk) && text.contains(safe_way), "{text}");
        }
        assert!(!Why::Condition.refusal("'ZADD ... NX'").contains("INCRBY"));
    }
}
