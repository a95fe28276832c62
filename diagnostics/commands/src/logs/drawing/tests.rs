use rstest::rstest;
use service_history::timeline::{Builder, LogLine};
use tracing::Level;

use service_history::logs::Line;

use super::*;

/// Builds the log line for an EndpointSlice write that changes one pod of the Service `shop/web`. `list` is the log field that names the
/// pod: either `joined` or `left`. After the write, the Service has `total` endpoints, and `ready` is the number that are ready.
fn slice_write(at: Millis, list: &str, pod: &str, ready: usize, total: usize) -> Line {
    let name = pod.split(' ').next().unwrap();
    let transition = match list {
        "left" => "ready -> not ready",
        _ if at == 0 => "absent -> ready",
        _ => "not ready -> ready",
    };
    let (endpoints, transition) = (format!("{ready} of {total} ready"), format!("{name} ({transition})"));
    let fields = [
        ("controller", "endpointslice-controller"),
        ("namespace", "shop"),
        ("service", "web"),
        ("endpoints", endpoints.as_str()),
        (list, pod),
        ("transitions", transition.as_str()),
        ("versions", if at == 0 { "new->1" } else { "1->1" }),
        ("id", "1"),
    ];
    Line {
        time: Timestamp::from_millisecond(at).unwrap(),
        level: Level::INFO,
        message: "wrote slices".to_owned(),
        fields: fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
    }
}

fn deletion(at: Millis) -> Line {
    Line { message: "the Service was deleted".to_owned(), ..slice_write(at, "left", "web-1", 0, 0) }
}

/// Draws the lines up to `end`, and checks that the result fits a terminal.
fn draw_lines(lines: &[Line], end: Millis, is_wide: bool) -> String {
    let mut builder = Builder::new("shop", "web");
    for line in lines {
        builder.push(&LogLine::of(line, 0));
    }
    let text = draw("shop/web", builder.build(Some(end)), None, is_wide, Paint::plain());
    assert!(
        text.lines().all(|line| line.chars().count() <= WIDTH && !line.contains(char::is_control)),
        "{text}"
    );
    text
}

fn row_of<'a>(text: &'a str, label: &str) -> &'a str {
    text.lines().find_map(|line| line.strip_prefix(label)).unwrap().trim()
}

#[rstest]
#[case::milliseconds(4)]
#[case::minutes(120 * SECOND)]
#[case::weeks(30 * DAY)]
fn an_outage_of_a_millisecond_is_drawn_at_any_scale(#[case] end: Millis) {
    for start in [1, end / 3, end / 2, end - 1] {
        let lines = [
            slice_write(0, "joined", "web-1", 1, 1),
            slice_write(start, "left", "web-1 (not ready: OOMKilled)", 0, 1),
            slice_write(start + 1, "joined", "web-1", 1, 1),
        ];
        let text = draw_lines(&lines, end, false);
        let (ready, pod) = (row_of(&text, "ready"), row_of(&text, "web-1"));
        assert!(ready.len() == COLUMNS && ready.contains('0') && ready.ends_with('1'), "{text}");
        assert_eq!(pod, ready.replace('0', "░").replace('1', "█"), "{text}");
        assert!(text.contains("no ready endpoint for 1 ms") && text.contains("OOMKilled"), "{text}");
    }
}

#[test]
fn a_service_that_is_deleted_for_a_millisecond_leaves_a_gap() {
    let created = slice_write(0, "joined", "web-1", 1, 1);
    let mut created_again = Line { time: Timestamp::from_millisecond(501).unwrap(), ..created.clone() };
    created_again.fields.push(("trigger".to_owned(), "service added".to_owned()));
    let text = draw_lines(&[created, deletion(500), created_again], 1000, false);
    assert!(row_of(&text, "ready").contains("1 1") && row_of(&text, "web-1").contains("█ █"), "{text}");
}

#[test]
fn kept_endpoints_are_drawn_as_neither_ready_nor_an_outage() {
    let mut kept = slice_write(0, "joined", "web-1", 1, 1);
    kept.fields.insert(0, ("endpoints".to_owned(), "1 of 1 ready (1 kept)".to_owned()));
    let text = draw_lines(&[kept], 1000, false);
    assert_eq!([row_of(&text, "ready"), row_of(&text, "web-1")], ["K".repeat(COLUMNS).as_str(); 2]);
    assert!(text.contains("only kept endpoints") && !text.contains("ready endpoint"), "{text}");
}

#[test]
fn a_single_line_is_drawn() {
    assert_eq!(
        row_of(&draw_lines(&[slice_write(0, "joined", "web-1", 1, 1)], 0, false), "ready").chars().next(),
        Some('1')
    );
}

#[rstest]
#[case::up("up", None, "no period without a ready endpoint")]
#[case::dropped_lines("up", Some(5), "outages may be missing")]
#[case::external("external", None, "slices of another manager")]
#[case::dead_pods("none-serving", None, "no serving endpoint")]
#[case::later_release("resting", None, "unknown state")]
fn only_a_service_that_was_always_up_gets_a_denial(
    #[case] state: &str,
    #[case] dropped_before: Option<Millis>,
    #[case] expected: &str,
) {
    let mut line = slice_write(0, "joined", "web-1", 1, 1);
    line.fields.push(("state".to_owned(), state.to_owned()));
    let mut builder = Builder::new("shop", "web");
    builder.push(&LogLine::of(&line, 0));
    let text = draw("shop/web", builder.build(Some(10)), dropped_before, false, Paint::plain());
    assert!(text.contains(expected), "{text}");
    assert_eq!(text.contains("no period"), expected.contains("no period"), "{text}");
}

#[test]
fn a_reason_says_when_it_applied() {
    let lines = [
        slice_write(0, "joined", "web-1", 1, 1),
        slice_write(2000, "left", "web-1 (not ready: Error)", 0, 1),
        slice_write(3000, "joined", "web-1", 1, 1),
    ];
    assert!(draw_lines(&lines, 9000, false).contains("web-1  not ready: Error; at 00:00:02 for 1 s\n"));
    assert!(draw_lines(&lines[..2], 9000, false).contains("web-1  not ready: Error; since 00:00:02\n"));
}

#[test]
fn long_names_and_control_characters_stay_within_their_row() {
    let name = format!("{}-end", "w".repeat(240));
    let lines = [
        slice_write(0, "joined", &name, 1, 1),
        slice_write(5, "left", &format!("{name} (not ready: a\n\u{1b}[2J)"), 0, 1),
    ];
    assert!(draw_lines(&lines, 10, false).contains("-end █"));
}

#[test]
fn wide_output_shows_a_long_name_whole_above_its_row() {
    let name = "payments-gateway-7f679994c5-947rv";
    let text = draw_lines(&[slice_write(0, "joined", name, 1, 1)], 10, true);
    assert!(text.contains(&format!("\n{name}\n{:LABEL_WIDTH$} █", "")), "{text}");
}

#[test]
fn healthy_pods_are_grouped_and_a_failed_pod_keeps_its_own_row() {
    let mut lines: Vec<Line> =
        (1..=300).map(|pod| slice_write(0, "joined", &format!("web-{pod}"), pod, pod)).collect();
    lines.push(slice_write(500, "left", "web-150 (not ready: OOMKilled)", 299, 300));
    let text = draw_lines(&lines, 1000, false);
    assert!(text.lines().count() <= 26 && row_of(&text, "web-150").ends_with('░'), "{text}");
    assert!(row_of(&text, "ready (█ = 300)").ends_with('▇'), "{text}");
    assert!(draw_lines(&lines, 1000, true).lines().count() > 300);
}

#[test]
fn a_long_list_keeps_the_longest_outages() {
    let outage = |number: Millis| {
        let start = number * 100;
        [
            slice_write(start, "left", "web-1 (not ready)", 0, 1),
            slice_write(start + number, "joined", "web-1", 1, 1),
        ]
    };
    let lines: Vec<Line> =
        [slice_write(0, "joined", "web-1", 1, 1)].into_iter().chain((1..=30).flat_map(outage)).collect();
    let text = draw_lines(&lines, 4000, false);
    assert!(
        text.contains(" 30 ms") && !text.contains(" 20 ms") && text.contains("shorter outages: 20"),
        "{text}"
    );
}
