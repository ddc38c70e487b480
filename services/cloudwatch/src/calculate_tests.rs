//! Tests of metric math.

use super::*;

fn series(values: &[Option<f64>]) -> Series {
    let times = (0..).step_by(60);
    let values = times.zip(values);
    Series {
        label: String::new(),
        period_s: 60,
        values: values
            .filter_map(|(at, value)| Some((at, (*value)?)))
            .collect(),
    }
}

#[test]
fn expressions_have_the_results_of_aws() {
    let metrics: BTreeMap<String, Series> = [
        ("a", series(&[Some(30.0), Some(20.0), Some(0.0), Some(0.0)])),
        ("b", series(&[Some(20.0), None, Some(20.0), None])),
    ]
    .map(|(id, series)| (id.to_owned(), series))
    .into();
    let span = Query {
        to_s: 240,
        ..Query::default()
    };
    for (text, expected) in [
        ("a < b", &[0.0, 0.0, 1.0, 0.0][..]),
        ("a >= 30", &[1.0, 0.0, 0.0, 0.0]),
        ("a > 15 AND b > 15", &[1.0, 0.0, 0.0, 0.0]),
        ("a / b", &[1.5, 0.0]),
        ("100 * -a", &[-3_000.0, -2_000.0, 0.0, 0.0]),
        ("SUM([a, b])", &[50.0, 20.0, 20.0, 0.0]),
        ("SUM(METRICS('b'))", &[20.0, 20.0]),
        ("a - AVG(a)", &[17.5, 7.5, -12.5, -12.5]),
        ("FILL(b, 1)", &[20.0, 1.0, 20.0, 1.0]),
        ("FILL(b, REPEAT)", &[20.0, 20.0, 20.0, 20.0]),
        ("FILL(b, LINEAR)", &[20.0, 20.0, 20.0]),
        ("RATE(a) * PERIOD(a)", &[-10.0, -20.0, 0.0]),
        ("DIFF(other)", &[-10.0, -20.0, 0.0]),
        ("IF(a > 15, a, 7)", &[30.0, 20.0, 7.0, 7.0]),
        ("IF(a > 15, a)", &[30.0, 20.0]),
        ("RUNNING_SUM(b)", &[20.0, 40.0]),
        ("LAST([a, b])", &[20.0, 20.0]),
    ] {
        let parse = |text: &str| Expression::parse(text).unwrap();
        let expressions = [("e", parse(text)), ("other", parse("a + 1"))];
        let expressions = expressions.map(|(id, one)| (id.to_owned(), one));
        let expressions = BTreeMap::from(expressions);
        let mut scope = EvaluationScope::new(&expressions, &metrics, &[], &span);
        let all = scope.series("e").unwrap();
        let values: Vec<f64> = all[0].values.values().copied().collect();
        assert_eq!(values, expected, "{text}");
    }
    for wrong in ["5", "e", "c", "NONE(a)", "FILL(a)", "[a, 1]"] {
        let expression = Expression::parse(wrong).unwrap();
        let expressions = BTreeMap::from([("e".to_owned(), expression)]);
        let mut scope = EvaluationScope::new(&expressions, &metrics, &[], &span);
        assert!(scope.series("e").is_err(), "{wrong}");
    }
}

/// Short requests must not exhaust the stack or the memory of a gateway.
#[test]
fn long_and_growing_expressions_are_rejected() {
    let span = Query {
        to_s: 240,
        ..Query::default()
    };
    let metrics = BTreeMap::from([("a".to_owned(), series(&[Some(1.0)]))]);
    let chained = (0..3).map(|index| {
        let terms = "+a".repeat(900);
        (format!("e{index}"), format!("e{}{terms}", index + 1))
    });
    let doubled = (0..60).map(|index| match index {
        59 => ("e59".to_owned(), "[a, a]".to_owned()),
        _ => (format!("e{index}"), format!("[e{0}, e{0}]", index + 1)),
    });
    let (chained, doubled): (Vec<_>, Vec<_>) = (chained.collect(), doubled.collect());
    for texts in [chained, doubled] {
        let expressions = texts.iter();
        let expressions =
            expressions.map(|(id, text)| (id.clone(), Expression::parse(text).unwrap()));
        let expressions: BTreeMap<String, Expression> = expressions.collect();
        let mut scope = EvaluationScope::new(&expressions, &metrics, &[], &span);
        let rejected = scope.series("e0").unwrap_err();
        assert!(rejected.contains("too"), "{rejected}");
    }
}
