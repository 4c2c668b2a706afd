//! The switch between eventual and strong mode.

/// What one member keeps in memory about switches.
#[derive(Debug, Default)]
pub(crate) struct Switch {
    pub(crate) drive: Option<super::switch::Drive>,
    pub(crate) wishes: super::wishes::Wishes,
    pub(crate) starting: super::start::Starting,
    pub(crate) fencing: super::switch::Fencing,
}

impl Switch {
    /// Has the log asked once more which mode holds.
    pub(crate) fn ask_anew(&mut self) {
        self.wishes.ask_anew();
    }
}
